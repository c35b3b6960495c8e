package report_test

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"example.com/tenure/jepsen-lite/check"
	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/report"
)

// A script builds the history of a service with a TTL of 1 s. Times are in milliseconds.
type script struct {
	key    string
	model  string
	once   bool
	done   bool
	tells  []string
	events []history.Event
}

func (s *script) span(from, to time.Duration, begin, end history.Event) {
	begin.T, end.T = from*time.Millisecond, to*time.Millisecond
	begin.ID, end.ID = uint64(len(s.events)+1), uint64(len(s.events)+1)
	s.events = append(s.events, begin, end)
}

// write has an unknown outcome if owner is empty.
func (s *script) write(from, to time.Duration, owner string, epoch, value uint64) {
	end := history.Event{Kind: history.OK, Owner: owner, Epoch: epoch}
	if owner == "" {
		end = history.Event{Kind: history.Info, Msg: "connection refused"}
	}
	s.span(from, to, history.Event{Kind: history.Invoke, F: history.Put, Node: "r3", Key: s.key, Value: value}, end)
}

func (s *script) read(at time.Duration, owner string, epoch uint64, values ...uint64) {
	s.span(at, at+1, history.Event{Kind: history.Invoke, F: history.List, Node: "r3", Key: s.key},
		history.Event{Kind: history.OK, Owner: owner, Epoch: epoch, Values: history.SetOf(values...)})
}

func (s *script) report(t *testing.T, coverage map[string]int) *report.Report {
	t.Helper()
	terms := &history.Terms{Arena: "fleet", TTL: time.Second, Replay: "again", Coverage: coverage, Model: s.model, Once: s.once, Done: s.done, Tells: s.tells}
	terms.Started = time.Date(2026, 1, 2, 3, 4, 0, 0, time.UTC)
	var text strings.Builder
	for _, e := range append(append([]history.Event{{Kind: history.Run, Terms: terms}}, s.events...), history.Event{T: time.Minute, Kind: history.End}) {
		if err := json.NewEncoder(&text).Encode(e); err != nil {
			t.Fatal(err)
		}
	}
	h, err := history.Parse(strings.NewReader(text.String()))
	if err != nil {
		t.Fatal(err)
	}
	return report.New(h, check.Judge(h))
}

func summaryOf(t *testing.T, r *report.Report) (summary, rest string) {
	t.Helper()
	var text strings.Builder
	if err := r.Text(&text); err != nil {
		t.Fatal(err)
	}
	rest, summary, _ = strings.Cut(text.String(), "\n\n")
	return summary, rest
}

// paused returns a script in which r1 is paused from 1 s to 3 s.
func paused() *script {
	s := &script{key: "k"}
	s.span(1000, 3000, history.Event{Kind: history.Fault, F: "pause-holder", Targets: []string{"r1"}}, history.Event{Kind: history.Heal})
	return s
}

// mistakes has the history of each mistake, by its name.
var mistakes = map[string]func(*script){
	"no fencing": func(s *script) {
		s.write(990, 3010, "", 0, 2)
		s.write(2100, 2110, "r2", 2, 3)
		s.read(2200, "r2", 2, 1, 3)
		s.read(4500, "r1", 3, 1, 2)
	},
	"no seal": func(s *script) {
		s.write(990, 3010, "r1", 1, 2)
		s.read(3500, "r2", 2, 1)
	},
	"an early acknowledgement": func(s *script) {
		s.write(980, 990, "r1", 1, 2)
		s.read(2200, "r2", 2, 1)
	},
	"a stale cache": func(s *script) {
		s.write(2100, 2110, "r2", 2, 2)
		s.read(4500, "r1", 3, 1)
	},
	"no gate": func(s *script) {
		s.write(2100, 2110, "r2", 2, 2)
		s.read(3010, "r1", 1, 1)
	},
	"a retry": func(s *script) {
		s.write(990, 2200, "r2", 2, 2)
		s.read(2300, "r2", 2, 1, 2)
		s.events[len(s.events)-1].Twice = history.SetOf(2)
	},
}

func TestSummaryNamesTheLikelyCause(t *testing.T) {
	causes := map[string]string{
		"no fencing":               "the store accepted a write from an old owner",
		"no seal":                  "the write was not durable, or a replica used an outdated copy",
		"an early acknowledgement": "the write was not durable",
		"a stale cache":            "a replica used an outdated copy",
		"no gate":                  "the old owner responded after its lease had expired",
		"a retry":                  "a retry or a new owner repeated",
	}
	all := paused()
	for name, play := range mistakes {
		s := paused()
		all.key = name
		for _, s := range []*script{s, all} {
			s.write(10, 20, "r1", 1, 1)
			play(s)
		}
		summary, rest := summaryOf(t, s.report(t, nil))
		for _, want := range []string{"VIOLATION: k ", " (epoch ", "faults:   pause-holder of r1 from 1.00s to 3.00s", "r1 was paused", causes[name], "replay:   again"} {
			if !strings.Contains(summary, want) {
				t.Errorf("the summary lacks %q:\n%s", want, summary)
			}
		}
		if jargon := regexp.MustCompile(`claim|\bseal|\bgate|\b[WSRL][0-9]\b|[Tt]enure`).FindString(summary + rest); jargon != "" {
			t.Errorf("the report says %q:\n%s\n%s", jargon, summary, rest)
		}
		if strings.Contains(rest, `"kind"`) || strings.Contains(rest, "linear") {
			t.Errorf("the report has raw history or a checker that cannot apply:\n%s", rest)
		}
	}
	if summary, _ := summaryOf(t, all.report(t, nil)); strings.Count(summary, "\n") >= 20 || !regexp.MustCompile(`also: .*\n {12}\w`).MatchString(summary) {
		t.Errorf("want three mistakes in at most 20 lines:\n%s", summary)
	}
}

func TestStarvedRunIsUnknown(t *testing.T) {
	for acknowledged, want := range map[uint64]string{5: "UNKNOWN", 33: "VALID"} {
		s := paused()
		for v := uint64(1); v <= 100; v++ {
			s.write(1500, 1600, "", 0, 100+v)
			if v <= acknowledged { // failures during a fault do not count
				s.write(10, 20, "r1", 1, v)
			} else {
				s.write(10, 20, "", 0, v)
			}
		}
		r := s.report(t, map[string]int{check.AcknowledgedPercent: 10})
		summary, rest := summaryOf(t, r)
		if !strings.HasPrefix(summary, want) || strings.Contains(summary, "connection refused") != (want == "UNKNOWN") ||
			!strings.Contains(pageOf(t, r), fmt.Sprint(`acknowledged_percent</td><td class="n">`, acknowledged, "<")) {
			t.Errorf("%d%% acknowledged, want %s:\n%s\n%s", acknowledged, want, summary, rest)
		}
	}
}

func TestPageStartsWithARowPerReplica(t *testing.T) {
	s := paused()
	s.write(10, 20, "r1", 1, 1)
	mistakes["no gate"](s)
	var page strings.Builder
	if err := s.report(t, nil).HTML(&page); err != nil {
		t.Fatal(err)
	}
	rest := page.String()
	for _, want := range []string{">r1</text>", ">r2</text>", ">r3</text>", "r1 served k at epoch 1", "<h2>Violations</h2>"} {
		var found bool
		if _, rest, found = strings.Cut(rest, want); !found {
			t.Fatalf("%q is missing or out of order", want)
		}
	}
}

func TestTwoOwnersNeedProof(t *testing.T) {
	for want, play := range map[string]func(*script){
		"k was served by two owners": func(s *script) {
			s.write(10, 20, "r1", 1, 1)
			mistakes["no gate"](s)
		},
		"the epoch of k fell": func(s *script) {
			s.write(10, 20, "r1", 5, 1)
			s.write(4000, 4010, "r2", 1, 2)
		},
		"k lost acknowledged writes": func(s *script) { // the replica that is cut off has lost them too
			s.write(10, 20, "r1", 0, 1)
			s.span(4000, 6000, history.Event{Kind: history.Fault, F: "partition", Targets: []string{"r3>r1"}, Msg: "late-renewal"}, history.Event{Kind: history.Heal})
			s.read(5000, "", 0)
			s.read(7000, "", 0)
		},
	} {
		s := paused()
		play(s)
		if summary, _ := summaryOf(t, s.report(t, nil)); !strings.Contains(summary, "VIOLATION: "+want) {
			t.Errorf("want %q:\n%s", want, summary)
		}
	}
}

func TestPageDrawsNoKeyOnAForwarder(t *testing.T) {
	s := paused()
	for i, through := range []string{"r1", "r2"} {
		s.span(10, 20, history.Event{Kind: history.Invoke, F: history.Put, Node: through, Key: "k", Value: uint64(i + 1)}, history.Event{Kind: history.OK})
	}
	var page strings.Builder
	if err := s.report(t, nil).HTML(&page); err != nil {
		t.Fatal(err)
	}
	if got := regexp.MustCompile(`[\w ]+ served k`).FindAllString(page.String(), -1); len(got) != 1 || got[0] != "not reported served k" {
		t.Errorf("the page draws %q", got)
	}
}

func TestSummaryCountsExitsAndNoBypassedFault(t *testing.T) {
	s := paused()
	s.write(10, 20, "r1", 1, 1)
	s.span(100, 200, history.Event{Kind: history.Fault, F: "partition", Targets: []string{"r1>r2"}}, history.Event{Kind: history.Heal})
	exit := history.Event{T: time.Second, Kind: history.Note, F: history.Exited, Node: "r1", Msg: "exit status 1"}
	s.events = append(s.events, history.Event{T: time.Second, Kind: history.Note, F: history.Bypassed, ID: s.events[len(s.events)-1].ID}, exit, exit)
	summary, rest := summaryOf(t, s.report(t, nil))
	if !strings.Contains(summary, "exits of r1: 2 (the last with exit status 1)") || !strings.HasSuffix(rest, "faults injected: 1 pause-holder") {
		t.Error(summary, rest)
	}
}

// The text of the late write's error must not matter, but its time does.
func TestLateWriteIsLikelyOnlyIfProven(t *testing.T) {
	for failedAt, want := range map[time.Duration]bool{3010: true, 4400: false} {
		s := paused()
		s.write(10, 20, "r1", 1, 1)
		s.write(990, failedAt, "", 0, 2)
		s.events[len(s.events)-1].Msg = "503: context deadline exceeded"
		s.write(2100, 2110, "r2", 2, 3)
		s.read(2200, "r2", 2, 1, 3)
		s.read(4500, "r1", 3, 1, 2)
		if summary, _ := summaryOf(t, s.report(t, nil)); strings.Contains(summary, "likely:   the store accepted") != want {
			t.Errorf("want a cause: %t\n%s", want, summary)
		}
	}
}

func TestSummaryCountsRepeatedWork(t *testing.T) {
	for once, want := range map[bool]string{false: "VALID", true: "VIOLATION"} {
		s := &script{key: "k", model: history.ModelLater, once: once}
		for value := range uint64(3) {
			s.write(10, 20, "r1", 1, value+1)
		}
		for _, twice := range []history.Set{history.SetOf(1), history.SetOf(1, 3)} {
			s.read(2000, "r1", 1, 1, 2, 3)
			s.events[len(s.events)-1].Twice = twice
		}
		summary, _ := summaryOf(t, s.report(t, nil))
		if !strings.HasPrefix(summary, want) || !strings.Contains(summary, "2 jobs ran more than once") || strings.Contains(summary, "--once") == once {
			t.Errorf("once is %t, want %s:\n%s", once, want, summary)
		}
	}
}

func TestUnknownShowsTheErrorsOfTheKey(t *testing.T) {
	s := paused()
	s.write(10, 20, "r1", 1, 1)
	for i, msg := range []string{"503: database is locked", "503: held by r1", "503: held by r2", "context canceled"} {
		s.write(1500, time.Duration(1600+i), "", 0, uint64(2+i))
		s.events[len(s.events)-1].Msg = msg
	}
	s.events = append(s.events, history.Event{T: 2 * time.Second, Kind: history.Note, F: history.NotAchieved, Key: "k", Msg: "no takeover"})
	s.write(2500, 2600, "", 0, 9) // after the run has given up
	summary, _ := summaryOf(t, s.report(t, map[string]int{check.AimedTakeovers: 1}))
	want := "  last error for k, through r3 at 1.60s: 503: held by r2\n  earlier error for k, through r3 at 1.60s: 503: database is locked\n  report"
	if !strings.Contains(summary, want) {
		t.Error(summary)
	}
}

func TestValidListsWhatWasNotTested(t *testing.T) {
	s := paused()
	s.write(10, 20, "r1", 1, 1)
	for i := range 9 {
		s.events = append(s.events, history.Event{T: 1, Kind: history.Note, F: history.Untested, Msg: fmt.Sprint("check ", i, "\n# <b>")})
	}
	dir := t.TempDir()
	if err := s.report(t, nil).WriteFiles(dir); err != nil {
		t.Fatal(err)
	}
	markdown, _ := os.ReadFile(filepath.Join(dir, report.MarkdownFile))
	if strings.Count(string(markdown), "\n      not tested: check ") != 9 || strings.Contains(string(markdown), "\n#") {
		t.Errorf("%s", markdown)
	}
	junit, _ := os.ReadFile(filepath.Join(dir, report.JUnitFile))
	if strings.Count(string(junit), "not tested: check ") != 9 || strings.Count(string(junit), "<testcase ") != 4 {
		t.Errorf("%s", junit)
	}
}

func TestStaleReadIsNoLostWrite(t *testing.T) {
	for name, c := range map[string]struct {
		model string
		later [][]uint64 // the results of the reads after the wrong one
		want  string
	}{
		"a set that catches up":      {"", [][]uint64{{1}, {1, 2}}, "VIOLATION: k had a stale read"},
		"a loss":                     {"", [][]uint64{{1}}, "VIOLATION: k lost acknowledged writes: 2"},
		"a loss that a cache hides":  {"", [][]uint64{{1, 2}, {1}}, "VIOLATION: k lost acknowledged writes: 2"},
		"a register that catches up": {history.ModelRegister, [][]uint64{{2}}, "VIOLATION: k had a stale read"},
		"a counter that catches up":  {history.ModelCounter, [][]uint64{{2}}, "VIOLATION: k had a stale read"},
		"a counter that stays":       {history.ModelCounter, [][]uint64{{1}}, "VIOLATION: k lost an update"},
	} {
		s := paused()
		s.model = c.model
		s.write(10, 20, "r1", 0, 1)
		s.write(2100, 2110, "r2", 0, 2)
		s.read(3010, "r1", 0, 1)
		for i, values := range c.later {
			s.read(time.Duration(4000+10*i), "r2", 0, values...)
		}
		summary, _ := summaryOf(t, s.report(t, nil))
		if !strings.Contains(summary, c.want) || strings.Contains(c.want, "stale") && strings.Contains(summary, "fencing token") {
			t.Errorf("%s: want %q:\n%s", name, c.want, summary)
		}
	}
}

func TestPageDrawsTheRequestsAndOwnersWithoutEpochs(t *testing.T) {
	s := paused()
	s.write(2100, 2110, "r2", 0, 2)
	s.read(3010, "r1", 0)
	s.read(4000, "r2", 0, 2)
	var page strings.Builder
	if err := s.report(t, nil).HTML(&page); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{">write 2: ok</text>", ">read: lacks 2</text>", ">read: has 2</text>", ">pause-holder r1</text>", "r2 served k from 2.11s"} {
		if !strings.Contains(page.String(), want) {
			t.Errorf("the page lacks %q", want)
		}
	}
}

func TestFaultWithoutConnectionIsNotCounted(t *testing.T) {
	s := paused()
	s.write(10, 20, "r1", 1, 1)
	for _, msg := range []string{"", history.NoConnection} {
		s.span(100, 200, history.Event{Kind: history.Fault, F: "partition", Targets: []string{"r1>r2"}}, history.Event{Kind: history.Heal, Msg: msg})
	}
	if _, rest := summaryOf(t, s.report(t, nil)); !strings.HasSuffix(rest, "faults injected: 1 partition, 1 pause-holder") {
		t.Error(rest)
	}
}

func TestUnknownNamesOverdueWork(t *testing.T) {
	s := &script{key: "k", model: history.ModelLater}
	s.write(10, 20, "r1", 1, 7)
	s.span(1000, 50000, history.Event{Kind: history.Fault, F: "partition"}, history.Event{Kind: history.Heal})
	s.read(40020, "r1", 1)
	summary, _ := summaryOf(t, s.report(t, nil))
	if !strings.HasPrefix(summary, "UNKNOWN") || !strings.Contains(summary, "work 7 of k was still missing 40s after it was due, and in the last read") {
		t.Error(summary)
	}
}

func TestStaleReadNamesAShortRollout(t *testing.T) {
	s := &script{key: "k"}
	s.write(10, 20, "r1", 0, 1)
	s.span(1000, 1100, history.Event{Kind: history.Fault, F: "rollout", Targets: []string{"r1"}}, history.Event{Kind: history.Heal})
	s.read(1150, "r1", 0)
	s.read(2000, "r1", 0, 1)
	if summary, _ := summaryOf(t, s.report(t, nil)); !strings.Contains(summary, "faults:   rollout of r1") {
		t.Errorf("the summary does not name the rollout:\n%s", summary)
	}
}

// The owner's own pause is long over. The restart or the exit of another replica can be the cause.
func TestSummaryListsTheRecentFaults(t *testing.T) {
	s := paused()
	s.write(10, 20, "r1", 1, 1)
	s.span(12000, 12500, history.Event{Kind: history.Fault, F: "rollout", Targets: []string{"r2"}}, history.Event{Kind: history.Heal})
	s.events = append(s.events, history.Event{T: 12700 * time.Millisecond, Kind: history.Note, F: history.Exited, Node: "r3", Msg: "exit status 1"})
	s.write(13000, 13010, "r2", 2, 2)
	s.read(13100, "r1", 1, 1)
	s.span(14000, 15000, history.Event{Kind: history.Fault, F: "kill-holder", Targets: []string{"r1"}}, history.Event{Kind: history.Heal})
	r := s.report(t, nil)
	const want = `  time:     13.10s, which is 2026-01-02 03:04:13.101 Z
  faults:   rollout of r2 from 12.00s to 12.50s
            exit of r3 from 12.70s (exit status 1)
`
	if summary, _ := summaryOf(t, r); !strings.Contains(summary, want) || strings.Contains(summary, "-holder") {
		t.Errorf("want only the two recent faults:\n%s", summary)
	}
	var page strings.Builder
	if err := r.HTML(&page); err != nil {
		t.Fatal(err)
	}
	if text := page.String(); !strings.Contains(text, ">rollout r2</text>") || strings.Contains(text, ">pause-holder r1</text>") || !strings.Contains(text, "from 2026-01-02 03:04:00.000") {
		t.Error("the page must draw the recent faults, and give the time of day")
	}
}
