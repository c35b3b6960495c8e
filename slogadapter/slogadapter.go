// Package slogadapter lets nodes, holders and fleets log to a [slog.Logger]:
//
//	cfg.Logger = slogadapter.New(slog.Default())
package slogadapter

import (
	"context"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
)

// New returns a logger that writes to l. The name of who logs, such as n1.raft, is
// the attribute "logger"; a trace is a debug line. The level is l's when New is
// called: lines that l has no use for are not made.
func New(l *slog.Logger) hclog.Logger {
	level := hclog.Error
	for _, lower := range []hclog.Level{hclog.Warn, hclog.Info, hclog.Debug} {
		if l.Enabled(context.Background(), levels[lower]) {
			level = lower
		}
	}
	log := hclog.NewInterceptLogger(&hclog.LoggerOptions{Level: level, Output: nowhere{}})
	log.RegisterSink(sink{l})
	return log
}

var levels = map[hclog.Level]slog.Level{hclog.Trace: slog.LevelDebug, hclog.Debug: slog.LevelDebug, hclog.Info: slog.LevelInfo, hclog.Warn: slog.LevelWarn, hclog.Error: slog.LevelError}

type sink struct{ to *slog.Logger }

// Accept implements [hclog.SinkAdapter].
func (s sink) Accept(name string, level hclog.Level, msg string, args ...any) {
	if !s.to.Enabled(context.Background(), levels[level]) {
		return
	}
	if name != "" {
		args = append([]any{"logger", name}, args...)
	}
	record := slog.NewRecord(time.Now(), levels[level], msg, source())
	record.Add(formatted(args)...)
	_ = s.to.Handler().Handle(context.Background(), record) // slog.Logger ignores it too
}

// formatted returns args with each [hclog.Fmt] value as its text.
func formatted(args []any) []any {
	args = slices.Clone(args)
	for i, arg := range args {
		if format, ok := arg.(hclog.Format); ok && len(format) > 0 {
			args[i] = fmt.Sprintf(fmt.Sprint(format[0]), format[1:]...)
		}
	}
	return args
}

// source returns the program counter of the call to the logger. It is 0, which slog
// omits, for a line that was queued and is written by another goroutine.
func source() uintptr {
	var callers [8]uintptr
	for _, pc := range callers[:runtime.Callers(3, callers[:])] { // above Accept
		frame, _ := runtime.CallersFrames([]uintptr{pc}).Next()
		if strings.Contains(frame.Function, "/internal/logqueue.") {
			return 0
		}
		if !strings.HasPrefix(frame.Function, "github.com/hashicorp/go-hclog.") {
			return pc
		}
	}
	return 0
}

type nowhere struct{}

func (nowhere) Write(p []byte) (int, error) { return len(p), nil }
