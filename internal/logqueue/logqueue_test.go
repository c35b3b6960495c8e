package logqueue

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
)

// A pipe is a writer that nobody reads until it is opened.
type pipe struct {
	open    chan struct{}
	written bytes.Buffer
}

func (p *pipe) Write(b []byte) (int, error) {
	<-p.open
	return p.written.Write(b)
}

// Nothing blocks while nobody reads, what there is room for is written in order
// afterwards, and the log says how much is missing and where.
func TestLogThatNobodyReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := &pipe{open: make(chan struct{})}
		l := New(hclog.New(&hclog.LoggerOptions{Name: "host", Output: p, Level: hclog.Info, DisableTime: true}))
		l.Named("n1").Info("the first")
		synctest.Wait() // it is being written, and hangs there
		for i := range Room + 5 {
			l.Info("line", "number", i)
		}
		before := time.Now()
		l.Flush(time.Second)
		if time.Since(before) != time.Second {
			t.Error("Flush did not wait for its time")
		}
		close(p.open)
		l.Flush(time.Second)
		l.Info("the last")
		l.Flush(time.Second)

		lines := strings.Split(strings.TrimSpace(p.written.String()), "\n")
		want := []string{"[INFO]  host.n1: the first"}
		for i := range Room {
			want = append(want, fmt.Sprintf("[INFO]  host: line: number=%d", i))
		}
		want = append(want, "[WARN]  host: log lines were dropped because the output is too slow: lines=5", "[INFO]  host: the last")
		for i := range max(len(lines), len(want)) {
			if i >= len(lines) || i >= len(want) || lines[i] != want[i] {
				t.Fatalf("%d lines, want %d; the first difference is in line %d: %q", len(lines), len(want), i, lines[min(i, len(lines)-1)])
			}
		}
	})
}

type changing struct{ value string }

func (c *changing) String() string { return c.value }

// A line says what its values were when it was logged, in JSON as well.
func TestValuesAreThoseOfTheCall(t *testing.T) {
	p := &pipe{open: make(chan struct{})}
	l := New(hclog.New(&hclog.LoggerOptions{Output: p, JSONFormat: true}))
	value := &changing{"before"}
	l.With("implied", 7).Error("it happened", "value", value, "for", time.Second, "error", errors.New("why"),
		"list", []int{1, 2}, "formatted", hclog.Fmt("%03d", 5), "nothing", nil)
	value.value = "after"
	close(p.open)
	l.Flush(10 * time.Second)
	for _, want := range []string{`"implied":7`, `"value":"before"`, `"for":"1s"`, `"error":"why"`, `"list":"[1 2]"`, `"formatted":"005"`, `"nothing":null`} {
		if got := p.written.String(); !strings.Contains(got, want) {
			t.Errorf("%s is not in %s", want, got)
		}
	}
}

// One queue before another one passes on what the last log takes.
func TestQueueBeforeAQueue(t *testing.T) {
	var written bytes.Buffer
	inner := New(hclog.New(&hclog.LoggerOptions{Output: &written, Level: hclog.Info}))
	outer := New(inner)
	outer.Info("heard")
	outer.Debug("unheard")
	outer.Flush(10 * time.Second)
	inner.Flush(10 * time.Second)
	if got := written.String(); strings.Contains(got, "unheard") || !strings.Contains(got, "heard") {
		t.Errorf("%q", got)
	}
}

// Lines below the level are not even queued, also once the level changed.
func TestLevel(t *testing.T) {
	var written bytes.Buffer
	out := hclog.New(&hclog.LoggerOptions{Output: &written, Level: hclog.Warn})
	l := New(out)
	l.Info("unheard")
	out.SetLevel(hclog.Info)
	l.StandardLogger(nil).Print("heard")
	l.Flush(10 * time.Second)
	if got := written.String(); strings.Contains(got, "unheard") || !strings.Contains(got, "heard") {
		t.Errorf("%q", got)
	}
}

func TestLinesAndTheQueueAreLimitedInBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := &pipe{open: make(chan struct{})}
		l := New(hclog.New(&hclog.LoggerOptions{Output: p, DisableTime: true}))
		huge := strings.Repeat("x", 5<<20)
		secret := huge[:maxTextBytes-20] + " s3://user:hunter2hunter2@host " + huge // the cut falls into the password
		l.Error(huge, "error", errors.New(secret), "a", huge, "b", huge, "c", huge, "d", huge, "attempt", 7)
		synctest.Wait()
		for range Room {
			l.Info("line", "value", huge[:maxTextBytes])
		}
		close(p.open)
		l.Flush(time.Second)
		first, rest, _ := strings.Cut(p.written.String(), "\n")
		if len(first) > maxLineBytes+1024 || !strings.Contains(first, "(5242880 bytes in all)") || !strings.HasSuffix(first, "attempt=7") || strings.Contains(first, "hunter") {
			t.Errorf("the first line has %d bytes: %s", len(first), strings.ReplaceAll(first, "xx", ""))
		}
		if len(rest) > maxQueueBytes+64*Room || !strings.Contains(rest, "lines were dropped") {
			t.Errorf("%d bytes were queued", len(rest))
		}
	})
}
