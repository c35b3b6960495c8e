package report_test

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	"example.com/tenure/jepsen-lite/check"
	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/report"
)

func pageOf(t *testing.T, r *report.Report) string {
	t.Helper()
	var page strings.Builder
	if err := r.HTML(&page); err != nil {
		t.Fatal(err)
	}
	return page.String()
}

func expectAll(t *testing.T, text string, wants ...string) {
	t.Helper()
	for _, want := range wants {
		if !strings.Contains(text, want) {
			t.Errorf("%q is missing from:\n%.3000s", want, text)
		}
	}
}

func newWorker() *script { return &script{key: "work", tells: []string{history.TellsWork}} }

func (s *script) fault(from, to time.Duration, kind, scenario, targets string) {
	s.span(from, to, history.Event{Kind: history.Fault, F: kind, Msg: scenario, Targets: strings.Fields(targets)}, history.Event{Kind: history.Heal})
}

func (s *script) line(at time.Duration, replica, f, job string) {
	at *= time.Millisecond
	s.events = append(s.events, history.Event{Kind: history.Work, F: f, Node: replica, Key: s.key, Req: job, Msg: "did " + s.key + job, Sent: at, T: at})
}

// overlap lets two replicas alternate. The first line of the first replica precedes the overlap.
func (s *script) overlap(from, to time.Duration, replicas ...string) {
	for i := range (to-from)/25 + 2 {
		s.line(from+(i-1)*25, replicas[i%2], "", "")
	}
}

func (s *script) job(from, to time.Duration, replica, id string) {
	s.line(from, replica, "", id)
	s.line(to, replica, history.Done, id)
}

func TestShortOverlapHidesNoOther(t *testing.T) {
	s := newWorker()
	s.fault(1000, 3000, "pause-holder", "late-write", "r1")
	s.overlap(3100, 3400, "r1", "r2")
	s.fault(4000, 6000, "pause-holder", "late-write", "r1")
	s.overlap(6100, 6600, "r1", "r3")
	s.fault(10000, 13000, "partition", "late-renewal", "r2>r1 r2>r3 r2>db")
	s.overlap(11000, 13500, "r2", "r1")
	s.fault(13100, 13200, "reset", "lost-response", "r1>db") // the overlap only continues
	s.fault(20000, 21000, "kill-holder", "crash", "r3")
	s.overlap(21100, 24100, "r1", "r3")
	r := s.report(t, nil)
	summary, rest := summaryOf(t, r)
	expectAll(t, summary, `VIOLATION: r1 and r2 both worked for at least 2.5s (seed 0)
  while:    r2 could not reach db (late-renewal)
  likely:   r2 kept working while its renewals got no response.
            Stop within one TTL of sending the last successful renewal,
            or when the lock's context is cancelled.
  overlaps: 3.0s after crash, 2.5s after late-renewal
            0.5s after late-write
`)
	if strings.Count(rest+summary, "VIOLATION") != 1 {
		t.Errorf("the violation is printed twice:\n%s\n%s", rest, summary)
	}
	if len(r.Explanations) != 2 || r.Explanations[0].From != 3100*time.Millisecond {
		t.Errorf("results.json must have the first overlap of each pair: %v", r.Explanations)
	}

	r.Program = "<relay>.py"
	page := pageOf(t, r)
	expectAll(t, page, "</span> &lt;relay&gt;.py, seed 0</h1>", "r3 served work")
	if strings.Contains(page, "scroll diagram") || strings.Contains(page, "fleet arena") {
		t.Error("a worker's page has a diagram, or names the arena")
	}
	// The overlap takes 2.5 s of the chart's 24.1 s and 1,100 pixels.
	shaded := regexp.MustCompile(`class="overlap" x="502\.\d" y="\d+" width="114\.\d"`).FindAllString(page, -1)
	if len(shaded) != 2 || strings.Count(page, `class="overlap"`) != 8 {
		t.Errorf("each overlap must be shaded in two rows, for its whole length: %q", shaded)
	}
}

func TestHintFollowsTheFault(t *testing.T) {
	for _, c := range []struct {
		kind, targets string
		end           time.Duration
		when, likely  string
	}{
		{"partition", "r1>r2 r3>r2 db>r2", 12000, "while:    r2 could not reach db", "r2 kept working while its renewals"},
		{"partition", "r2>r1 r2>r3", 12000, "while:    r2 could not reach r1, r3", "r2 kept working while its renewals"},
		{"slow", "db>r3 db>r1", 12000, "while:    r1 had a slow link to db", "r1 kept working while its renewals"},
		{"half-open", "r1>db", 12000, "while:    r1 silently lost its connections to db", "r1 kept working after its connection"},
		{"pause-holder", "r1", 9900, "after:    r1 was paused (a random pause)", "r1 resumed its work"},
		{"pause-holder", "r3", 12000, "while:    r3 was paused", "a waiting replica"},
		{"pause-holder", "r1", 2000, "after:    r1 was paused", "the lock did not keep"},
		{"rollout", "r2", 12000, "while:    r2 was redeployed", "r2 gave up its lock"},
		{"server-restart", "db", 9900, "after:    db was killed and restarted", "the server lost the lock"},
		{"command", "", 9900, "after:    the fault command ran", "the server lost the lock"},
		{history.Stall, "", 1100, "while:    no fault", "the lock did not keep"},
	} {
		s := newWorker()
		s.fault(1000, c.end, c.kind, "", c.targets)
		s.overlap(10000, 11000, "r1", "r2")
		summary, _ := summaryOf(t, s.report(t, nil))
		expectAll(t, summary, c.when, "likely:   "+c.likely)
		if strings.Contains(summary, "--once") || strings.Contains(summary, "--done") != (c.kind == history.Stall) {
			t.Errorf("only an overlap without a fault may suggest another check, and never --once:\n%s", summary)
		}
	}
}

func TestUnrelatedFaultIsNotBlamed(t *testing.T) {
	s := newWorker()
	s.fault(1000, 3000, "pause-holder", "", "r1")
	s.fault(2000, 5000, "partition", "", "r3>db")
	s.overlap(3100, 4000, "r1", "r2")
	summary, _ := summaryOf(t, s.report(t, nil))
	expectAll(t, summary, "after:    r1 was paused")
}

func TestLossInARestartBlamesTheServer(t *testing.T) {
	s := &script{key: "k"}
	s.write(10, 20, "r1", 0, 1)
	s.fault(1000, 1500, "server-restart", "server-restart", "db")
	s.read(2000, "r1", 0)
	summary, _ := summaryOf(t, s.report(t, nil))
	expectAll(t, summary, "after:    db was killed and restarted", "likely:   the server lost")
}

func TestHintsForJobs(t *testing.T) {
	for start, want := range map[time.Duration]string{3000: "the job outlasted its lock", 3900: "a late job released a lock"} {
		s := newWorker()
		s.done = true
		s.fault(1000, 3950, "pause-holder", "late-write", "r1")
		s.job(start, 4400, "r2", "a")
		s.job(4000, 4500, "r3", "b")
		summary, _ := summaryOf(t, s.report(t, nil))
		expectAll(t, summary, "after:    r1 was paused (late-write)", "likely:   "+want, "overlaps: 0.4s after late-write")
	}
}

func TestPageDrawsEachJobFromItsStartToItsEnd(t *testing.T) {
	s := newWorker()
	s.done = true
	s.job(1000, 4000, "r1", "a")
	s.job(4050, 4250, "r2", "b")
	s.job(4300, 4500, "r1", "c")
	expectAll(t, pageOf(t, s.report(t, nil)), "r1 served work from 1s to 4s", "r1 served work from 4.3s to 4.5s")
}

func TestRunWithoutLinesGetsNoAdviceAboutFaults(t *testing.T) {
	s := newWorker()
	s.events = []history.Event{{Kind: history.Note, F: history.Inconclusive, Msg: "no match"}, {Kind: history.Note, F: history.Untested, Msg: "partitions"}}
	summary, _ := summaryOf(t, s.report(t, nil))
	expectAll(t, summary, "  no match\n  report:")
}

func TestVerdictFitsOnAScreen(t *testing.T) {
	t.Chdir(t.TempDir())
	dir, _ := os.Getwd()
	for _, text := range []string{"short", strings.Repeat("long ", 50), strings.Repeat("ü\n\x1b", 2000)} {
		worker := newWorker()
		worker.key = text
		worker.overlap(1000, 2000, "r1", "r2")
		jobs := newWorker()
		jobs.done = true
		jobs.job(1000, 2000, "r1", text)
		jobs.job(1100, 2100, "r2", text)
		service := paused()
		service.key = text
		service.write(10, 20, "r1", 1, 1)
		mistakes["no gate"](service)
		valid := paused()
		valid.write(10, 20, "r1", 1, 1)
		unknown := paused()
		unknown.events = append(unknown.events, history.Event{Kind: history.Note, F: history.Inconclusive, Msg: "the reason " + text})

		for s, want := range map[*script]string{worker: "overlaps:", jobs: "likely:", service: "likely:", valid: "not tested:", unknown: "the reason"} {
			for i := range 30 {
				for _, f := range []string{history.Untested, history.NotAchieved, history.Measured, history.Exited} {
					s.events = append(s.events, history.Event{Kind: history.Note, F: f, Node: fmt.Sprint("r", i), Msg: fmt.Sprint(f, i, text)})
				}
			}
			r := s.report(t, nil)
			if err := r.WriteFiles(dir); err != nil {
				t.Fatal(err)
			}
			summary, _ := summaryOf(t, r)
			rows := regexp.MustCompile(`.{1,80}`).FindAllString(summary, -1)
			if len(rows) > 23 {
				t.Errorf("the verdict takes %d rows of 80 columns:\n%s", len(rows), summary)
			}
			expectAll(t, summary, want, " more lines in the report\n  report:   timeline.html\n  replay:   again\nverdict: "+string(r.Judgement.Verdict))
			markdown, _ := os.ReadFile(filepath.Join(dir, report.MarkdownFile))
			expectAll(t, string(markdown), "measured29")
		}
	}
}

// A run may have 250,000 lines, so neither the parser nor the report may copy their events often.
func TestMemoryPerLine(t *testing.T) {
	const lines = 20_000
	text := `{"t":0,"kind":"run","terms":{"arena":"fleet","tells":["work"]}}` + "\n" +
		strings.Repeat(`{"t":1,"kind":"work","node":"r1","key":"work"}`+"\n", lines)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	h, err := history.Parse(strings.NewReader(text))
	if err != nil {
		t.Fatal(err)
	}
	report.New(h, check.Judge(h))
	runtime.ReadMemStats(&after)
	if each := (after.TotalAlloc - before.TotalAlloc) / lines; each > 3000 {
		t.Errorf("each line allocates %d bytes", each)
	}
}

func TestTheFirstOverlapKeepsItsTime(t *testing.T) {
	h, err := history.ReadFile("../testdata/golden/violation/worker-overlap.jsonl.gz")
	if err != nil {
		t.Fatal(err)
	}
	var text strings.Builder
	err = report.New(h, check.Judge(h)).Text(&text)
	if err != nil || !strings.Contains(text.String(), "first seen at 8.97s, which is 2026-12-31 07:00:03.248 Z\n") {
		t.Errorf("got %v and:\n%s", err, &text)
	}
}

func TestValidVerdictListsExcusedOverlaps(t *testing.T) {
	s := newWorker()
	s.done = true
	s.fault(1100, 3000, "pause-holder", "late-write", "r1")
	s.job(1000, 3100, "r1", "a")
	s.job(2000, 2300, "r2", "b")
	s.job(2300, 2900, "r2", "c")
	s.fault(5000, 7000, "pause-holder", "overlap", "r3")
	s.job(6900, 7400, "r2", "d")
	s.job(7000, 7500, "r3", "e")
	r := s.report(t, nil)
	summary, _ := summaryOf(t, r)
	const want = `  excused: r2 and r3 overlapped for 0.4s at 7.0s: r3 may have got its lock late (pause)
  excused: r1 and r2 overlapped for 0.6s at 2.3s: a pause hit the job of r1
  report:`
	expectAll(t, summary, "VALID: ", want)
	expectAll(t, pageOf(t, r), "excused: r2 and r3")
}

func TestLateResponseNamesTheFaultOfTheOldOwner(t *testing.T) {
	s := paused()
	s.write(10, 20, "r1", 1, 1)
	s.write(2500, 2510, "r2", 2, 2)
	s.fault(2900, 3500, "kill-holder", "late-write", "r2 r3")
	s.write(2950, 3010, "r1", 1, 3)
	summary, _ := summaryOf(t, s.report(t, nil))
	expectAll(t, summary, "served by two owners", "after:    r1 was paused")
}
