package fleet

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"
)

// A hookedPause is an adapter whose pauses only call a function.
type hookedPause struct {
	Adapter
	hook func()
}

func (a hookedPause) Pause(context.Context, Replica) error  { a.hook(); return nil }
func (a hookedPause) Resume(context.Context, Replica) error { return nil }

func TestPauseAtNewFile(t *testing.T) {
	const ttl = 2 * time.Second
	for name, c := range map[string]struct {
		pauseTakes time.Duration
		writeAt    int           // the pause that finds a temporary file
		writeTakes time.Duration // zero if the pause holds the write
		wantPaused bool
		wantWithin time.Duration
	}{
		"a held write":               {writeAt: 60, wantPaused: true, wantWithin: ttl / 4},
		"the same on a busy machine": {pauseTakes: 30 * time.Millisecond, writeAt: 60, wantPaused: true, wantWithin: 2 * ttl},
		"another replica's write":    {writeAt: 1, writeTakes: 20 * time.Millisecond, wantWithin: ttl / 3},
		"slow pauses and no write":   {pauseTakes: time.Second, wantWithin: 3 * ttl},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dir, pauses, arena := t.TempDir(), 0, new(Arena)
				temporary := filepath.Join(dir, "temporary")
				arena.cfg.Adapter = hookedPause{hook: func() {
					time.Sleep(c.pauseTakes)
					if pauses++; pauses != c.writeAt {
						return
					}
					if err := os.WriteFile(temporary, nil, 0o600); err != nil {
						t.Fatal(err)
					}
					if c.writeTakes > 0 {
						time.AfterFunc(c.writeTakes, func() { os.Remove(temporary) })
					}
				}}
				a := &attempt{aimer: &aimer{target: newTarget(arena), ttl: ttl}, victim: Replica{Shared: dir}}
				start := time.Now()
				paused, err := a.pauseAtNewFile(t.Context(), listing{filepath.Join(dir, "k1"): false})
				if took := time.Since(start); err != nil || paused != c.wantPaused || took > c.wantWithin {
					t.Errorf("paused is %t after %v (error %v), want %t within %v", paused, took, err, c.wantPaused, c.wantWithin)
				}
			})
		})
	}
}
