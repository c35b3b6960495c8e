//go:build unix

package jepsenlite_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"example.com/tenure/internal/longtest"
	"example.com/tenure/internal/tenanterr"
	jepsenlite "example.com/tenure/jepsen-lite"
	"example.com/tenure/jepsen-lite/check"
)

// A quarantining fleet refuses k1 for a while from its second write on.
type quarantining struct {
	inProcess
	lasts time.Duration
	after error // the result of later writes to k1, if they fail

	once  sync.Once
	until time.Time
}

func (f *quarantining) Write(ctx context.Context, r jepsenlite.Replica, key string, value uint64) (jepsenlite.Ack, error) {
	f.mu.Lock()
	written := len(f.values[key]) > 0
	f.mu.Unlock()
	if key == "k1" && written {
		f.once.Do(func() { f.until = time.Now().Add(f.lasts) })
		if time.Now().Before(f.until) {
			return jepsenlite.Ack{}, fmt.Errorf("503: unavailable (not applied): %v", tenanterr.ErrQuarantined)
		}
		if f.after != nil {
			return jepsenlite.Ack{}, f.after
		}
	}
	return f.inProcess.Write(ctx, r, key, value)
}

func TestRunWaitsForTheEndOfAQuarantine(t *testing.T) {
	longtest.Require(t)
	t.Parallel()
	configs := make(map[string]jepsenlite.Config)
	for want, after := range map[check.Verdict]error{check.Valid: nil, check.Violated: context.DeadlineExceeded} {
		c := toyConfig(t, &quarantining{inProcess: inProcess{values: make(map[string][]uint64)}, lasts: 7 * time.Second, after: after})
		c.Duration, c.Available = time.Second, 3*time.Second
		configs[string(want)] = c
	}
	for want, o := range together(t, configs) {
		if o.report == nil || string(o.report.Judgement.Verdict) != want {
			t.Errorf("want the verdict %s: %s%s", want, &o.logs, &o.errs)
		}
	}
}
