// Package logqueue puts a queue before a log, so that a log which nobody reads
// never stops whoever writes to it: standard error may be a pipe whose reader
// hangs, and a node that waits for it neither grants nor lets another one lead.
package logqueue

import (
	"fmt"
	"io"
	"reflect"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure/internal/input"
)

// Room is how many lines wait at most, beside as many that are being written.
const Room = 1024

const (
	// maxQueueBytes limits the text of those lines.
	maxQueueBytes = 4 << 20
	// maxTextBytes limits a message, and each value. It leaves room for a stack trace.
	maxTextBytes = 8 << 10
	// maxLineBytes limits the values of one line together.
	maxLineBytes = 32 << 10
)

// A Logger never blocks. Its lines are written in order by a goroutine that
// lives as long as there are any; those for which there is no room are dropped,
// and the log says how many once it takes lines again. Values are turned into
// text at the call, since they may change before they are written.
type Logger struct {
	hclog.InterceptLogger
	queue *queue
}

// New returns a Logger with the name and the level of out, and writes to it. It
// returns out itself if that is one.
func New(out hclog.Logger) *Logger {
	if l, ok := out.(*Logger); ok {
		return l
	}
	l := &Logger{hclog.NewInterceptLogger(&hclog.LoggerOptions{Name: out.Name(), Level: out.GetLevel(), Output: io.Discard}), &queue{out: out}}
	l.RegisterSink(l.queue)
	return l
}

// Flush blocks until all lines are written, for no longer than d.
func (l *Logger) Flush(d time.Duration) {
	l.queue.mu.Lock()
	idle := l.queue.idle
	l.queue.mu.Unlock()
	if idle == nil {
		return
	}
	select {
	case <-idle:
	case <-time.After(d):
	}
}

type line struct {
	name  string
	level hclog.Level
	msg   string
	args  []any
}

type queue struct {
	out hclog.Logger

	mu      sync.Mutex
	lines   []line
	bytes   int           // of their text
	dropped int           // after these lines
	idle    chan struct{} // closed once all is written; nil while nothing is
}

// Accept implements [hclog.SinkAdapter]. The arguments are its own.
func (q *queue) Accept(name string, level hclog.Level, msg string, args ...any) {
	if level < q.out.GetLevel() {
		return
	}
	msg = input.Shorten(msg, maxTextBytes)
	size := len(msg)
	for i, arg := range args {
		args[i] = fixed(arg)
		if text, ok := args[i].(string); ok {
			text = input.Shorten(text, min(maxTextBytes, max(maxLineBytes-size, 64)))
			args[i] = text
			size += len(text)
		}
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.lines) == Room || q.bytes+size > maxQueueBytes {
		q.dropped++
		return
	}
	q.lines = append(q.lines, line{name, level, msg, args})
	q.bytes += size
	if q.idle == nil {
		q.idle = make(chan struct{})
		go q.write()
	}
}

func (q *queue) write() {
	for {
		q.mu.Lock()
		lines, dropped := q.lines, q.dropped
		q.lines = nil
		q.bytes = 0
		q.dropped = 0
		if len(lines) == 0 {
			close(q.idle)
			q.idle = nil
			q.mu.Unlock()
			return
		}
		q.mu.Unlock()
		for _, l := range lines {
			q.out.ResetNamed(l.name).Log(l.level, l.msg, redacted(l.args)...)
		}
		if dropped > 0 {
			q.out.Warn("log lines were dropped because the output is too slow", "lines", dropped)
		}
	}
}

// redacted masks the secrets in errors, and the forwarding secret in keys.
func redacted(args []any) []any {
	for i := 1; i < len(args); i += 2 {
		if text, ok := args[i].(string); ok && args[i-1] == "error" {
			args[i] = input.Redact(text)
		} else if ok {
			args[i] = input.MaskHop(text)
		}
	}
	return args
}

// fixed returns a value that says now and later what v says now.
func fixed(v any) any {
	switch v := v.(type) {
	case nil:
		return nil
	case hclog.Format:
		return fmt.Sprintf(fmt.Sprint(v[0]), v[1:]...)
	case error, fmt.Stringer:
		return fmt.Sprint(v)
	}
	switch kind := reflect.TypeOf(v).Kind(); {
	case kind <= reflect.Complex128:
		return v
	}
	return fmt.Sprint(v)
}
