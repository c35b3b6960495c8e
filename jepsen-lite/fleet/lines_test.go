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
