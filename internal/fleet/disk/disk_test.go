package disk

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func TestVerdicts(t *testing.T) {
	for name, c := range map[string]struct {
		unused bool // no write has ever succeeded
		takes  time.Duration
		err    error
		worst  error
	}{
		"healthy":               {},
		"slow":                  {takes: 8 * time.Second},
		"very slow":             {takes: 17 * time.Second, worst: ErrSlow},
		"hung":                  {takes: time.Minute, worst: ErrFailed},
		"read-only":             {err: syscall.EROFS, worst: ErrFailed},
		"full":                  {err: syscall.ENOSPC, worst: ErrFailed},
		"slow errors":           {takes: 15 * time.Second, err: syscall.EIO, worst: ErrFailed},
		"no descriptor":         {err: syscall.EMFILE},
		"read-only, but unused": {unused: true, err: syscall.EROFS},
		"forbidden, but unused": {unused: true, err: syscall.EACCES},
		"full at the start":     {unused: true, err: syscall.ENOSPC, worst: ErrFailed},
		"broken at the start":   {unused: true, err: syscall.EIO, worst: ErrFailed},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				start := time.Now()
				p := &Probe{dir: "/data", write: func(string) error {
					if since := time.Since(start); since == 0 && !c.unused || since > 50*time.Second {
						return nil
					}
					time.Sleep(c.takes)
					return c.err
				}}
				var worst, last error
				for range 60 {
					last = p.With(nil)(t.Context())
					if last != nil && !errors.Is(worst, ErrFailed) {
						worst = last
					}
					time.Sleep(2 * time.Second)
				}
				if !errors.Is(worst, c.worst) || c.worst == ErrFailed && !strings.Contains(worst.Error(), "/data") {
					t.Errorf("the worst verdict is %v, want %v", worst, c.worst)
				}
				if last != nil {
					t.Errorf("after the repair: %v", last)
				}
			})
		})
	}
}

func TestTheStoreIsStillChecked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lost := errors.New("lost")
		if err := NewProbe(t.TempDir()).With(func(context.Context) error { return lost })(t.Context()); err != lost {
			t.Errorf("got %v", err)
		}
		synctest.Wait()
	})
}

func TestWriteLeavesNothing(t *testing.T) {
	dir := t.TempDir()
	if err := writeFile(dir); err != nil {
		t.Fatal(err)
	}
	if err := writeFile(filepath.Join(dir, "missing")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("in a missing directory: %v", err)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("the directory has %v, %v", left, err)
	}
}
