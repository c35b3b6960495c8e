package fleet

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/relay"
)

// following runs a test in virtual time, with a function that appends to a followed log.
func following(t *testing.T, pattern string, once bool, test func(w *worker, r Replica, print func(string))) {
	r := Replica{Name: "r1", Log: filepath.Join(t.TempDir(), "log")}
	log, err := os.Create(r.Log)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	synctest.Test(t, func(t *testing.T) {
		a := newArena(Config{Work: regexp.MustCompile(pattern), Once: once, TTL: 2 * time.Second, Start: time.Minute, Logf: func(string, ...any) {}}, relay.New(), newWorker)
		w := a.workload.(*worker)
		defer w.stop()
		w.begin(r)
		test(w, r, func(text string) { log.WriteString(text) })
	})
}

// A piece of a line must not look like another job's ID.
func TestOnlyWholeLinesCount(t *testing.T) {
	following(t, `job (\d+)$`, true, func(w *worker, r Replica, print func(string)) {
		for _, text := range []string{"job 1\r\njob ", "2\nother\n", strings.Repeat("x", bufferSize) + "\njob 1", "\n", "job 3\njob 1"} {
			synctest.Wait() // a poll at the same instant could see only the first page of the text
			print(text)
			time.Sleep(2 * pollTime)
		}
		w.begin(r) // the process was killed in mid-line
		print("\njob 4\n")
		time.Sleep(2 * pollTime)
		w.stop()
		var jobs []string
		for _, e := range w.rec.early {
			jobs = append(jobs, e.Req)
		}
		if got := strings.Join(jobs, " "); got != "1 2 3 4" {
			t.Errorf("the jobs are %s, want 1 2 3 4", got)
		}
	})
}

func TestOnePauseAtTheStartIsNoRareLine(t *testing.T) {
	following(t, "job", false, func(w *worker, _ Replica, print func(string)) {
		print("job\n")
		defer background(context.Background(), func(ctx context.Context) {
			for wait := 3 * time.Second; nemesis.Sleep(ctx, wait); wait = 50 * time.Millisecond {
				print("job\n")
			}
		})()
		if err := w.study(context.Background()); err != nil || w.period > 60*time.Millisecond {
			t.Errorf("the period is %v, want 50ms (error %v)", w.period, err)
		}
	})
}

func TestLinesThatProveNothingSayWhatToChange(t *testing.T) {
	for name, c := range map[string]struct {
		pattern string
		once    bool
		period  time.Duration
		lines   int // at a time
		want    string
	}{
		"frequent lines":        {"job", false, 50 * time.Millisecond, 1, ""},
		"a line per second":     {"job", false, time.Second, 1, "print one at least every 500ms, or raise the program's TTL and --ttl to 4s"},
		"a job per second":      {`job (\d+)`, true, time.Second, 1, ""},
		"buffered jobs":         {`job (\d+)`, true, time.Second, 800, "python3 -u"},
		"a buffer that is slow": {"job", false, 40 * time.Second, 800, "python3 -u"},
		"another pattern":       {"invoice", false, 50 * time.Millisecond, 1, "compare the pattern with the logs"},
		"IDs without --once":    {`job (\d+)`, false, 50 * time.Millisecond, 1, "pass --once"},
		"jobs without --done":   {"job", false, time.Second, 1, "match the end with --done"},
	} {
		following(t, c.pattern, c.once, func(w *worker, _ Replica, print func(string)) {
			stop := background(context.Background(), func(ctx context.Context) {
				for job := 0; nemesis.Sleep(ctx, c.period); {
					var text strings.Builder
					for range c.lines {
						job++
						fmt.Fprintln(&text, "job", job)
					}
					print(text.String())
				}
			})
			_ = w.study(context.Background())
			stop()
			w.stop()
			var advice string
			for _, e := range w.rec.early {
				if e.F == history.Inconclusive {
					advice += e.Msg
				}
			}
			if !strings.Contains(advice, c.want) || c.want == "" && advice != "" {
				t.Errorf("%s: the advice is %q, want %q", name, advice, c.want)
			}
		})
	}
}

func TestLinesAreMatchedAsAReaderSeesThem(t *testing.T) {
	long := strings.Repeat("x", 5*maxQuote)
	for name, c := range map[string]struct{ pattern, line, group, quote string }{
		"colors":                  {`job=(\d+)`, "\x1b[3mjob\x1b[0m\x1b[2m=\x1b[0m7", "7", "job=7"},
		"a pattern with colors":   {`job\x1b\[0m=(\d+)`, "job\x1b[0m=7", "7", "=7"},
		"a long line":             {`job=(\d+)`, long + " job=7 " + long, "7", " job=7 "},
		"bytes that are no UTF-8": {`job=(\S+)`, "job=a\xfe", `"a\xfe"`, "job=a"},
	} {
		group, quote, found := find(regexp.MustCompile(c.pattern), c.line)
		if !found || group != c.group || !strings.Contains(quote, c.quote) || len(quote) > maxQuote {
			t.Errorf("%s: got the group %q and the quote %q, want %q and %q", name, group, quote, c.group, c.quote)
		}
	}
}

func TestTooManyJobsEndTheRun(t *testing.T) {
	following(t, `job (\d+)`, true, func(w *worker, _ Replica, print func(string)) {
		w.mu.Lock()
		w.jobLines = maxEntries - 1
		w.mu.Unlock()
		print("job 1\njob 2\njob 3\n")
		time.Sleep(2 * pollTime)
		w.stop()
		if err := context.Cause(w.fleet.alive); !isConclusion(err) || !strings.Contains(err.Error(), "more than 250000 lines") || w.jobLines > maxEntries {
			t.Errorf("after %d lines, the run ended with %v", w.jobLines, err)
		}
	})
}

func TestJobsThatProveNothingSayWhatToChange(t *testing.T) {
	for name, c := range map[string]struct {
		end    string
		period time.Duration
		jobs   int // at a time
		want   string
	}{
		"long jobs":       {"job %d done", 3 * time.Second, 1, ""},
		"another pattern": {"finished %d", time.Second, 1, "a line must match"},
		"another ID":      {"job 0%d done", time.Second, 1, "with the same ID"},
		"buffered lines":  {"job %d done", time.Second, 100, "python3 -u"},
		"rare jobs":       {"job %d done", 15 * time.Second, 1, "raise --available to 32s"},
	} {
		following(t, `job (\d+)`, true, func(w *worker, _ Replica, print func(string)) {
			w.mu.Lock()
			w.done = regexp.MustCompile(`job (\d+) done`)
			w.mu.Unlock()
			w.cfg.Available = 16 * time.Second
			defer background(context.Background(), func(ctx context.Context) {
				for job := 0; nemesis.Sleep(ctx, c.period); {
					for range c.jobs {
						job++
						print(fmt.Sprintf("job %d\n", job) + fmt.Sprintf(c.end, job) + "\n")
					}
				}
			})()
			err := w.study(context.Background())
			if (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err), c.want) {
				t.Errorf("%s: the advice is %v, want %q", name, err, c.want)
			}
		})
	}
}
