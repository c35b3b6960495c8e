package fleet

import (
	"context"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"testing/synctest"
	"time"
)

// A hookedPause is an adapter whose pauses only call a function and take time.
type hookedPause struct {
	Adapter
	hook        func()
	resumeTakes time.Duration
}

func (a hookedPause) Pause(context.Context, Replica) error  { a.hook(); return nil }
func (a hookedPause) Resume(context.Context, Replica) error { time.Sleep(a.resumeTakes); return nil }

func TestPauseAtNewFile(t *testing.T) {
	const ttl = 2 * time.Second
	for name, c := range map[string]struct {
		pauseTakes  time.Duration
		resumeTakes time.Duration
		keepsFiles  bool          // the service adds a finished file before each pause
		content     string        // of the temporary file
		writeAt     int           // the pause that finds a temporary file
		writeTakes  time.Duration // zero if the pause holds the write
		wantPaused  bool
		wantWithin  time.Duration
	}{
		"a held write":               {writeAt: 60, wantPaused: true, wantWithin: ttl / 4},
		"the same on a busy machine": {pauseTakes: 30 * time.Millisecond, writeAt: 60, wantPaused: true, wantWithin: 2 * ttl},
		"another replica's write":    {writeAt: 1, writeTakes: 20 * time.Millisecond, wantWithin: ttl / 3},
		"a held rename":              {writeAt: 60, content: "x", wantPaused: true, wantWithin: ttl / 4},
		"finished files":             {keepsFiles: true, wantWithin: ttl / 2},
		"a held write among them":    {keepsFiles: true, writeAt: 60, wantPaused: true, wantWithin: ttl / 2},
		"slow resumes and no write":  {resumeTakes: ttl / 4, wantWithin: ttl / 3},
		"slow pauses and no write":   {pauseTakes: time.Second, wantWithin: 3 * ttl},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dir, pauses := t.TempDir(), 0
				arena, _ := testArena(Config{}, Replica{Shared: dir})
				temporary := filepath.Join(dir, "temporary")
				write := func(path, content string) {
					if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
						t.Fatal(err)
					}
				}
				if c.keepsFiles {
					write(filepath.Join(dir, "lock"), "")
					write(filepath.Join(dir, "record"), "x")
				}
				arena.cfg.Adapter = hookedPause{resumeTakes: c.resumeTakes, hook: func() {
					if c.keepsFiles {
						write(filepath.Join(dir, strconv.Itoa(pauses)), "x")
					}
					time.Sleep(c.pauseTakes)
					if pauses++; pauses != c.writeAt {
						return
					}
					write(temporary, c.content)
					if c.writeTakes > 0 {
						time.AfterFunc(c.writeTakes, func() { os.Remove(temporary) })
					}
				}}
				a := testAttempt(arena, "", ttl, 0)
				start := time.Now()
				files, err := a.pauseAtNewFile(t.Context(), listing{filepath.Join(dir, "k1"): false})
				paused := len(files) > 0
				if took := time.Since(start); (err == errSlowPauses) != (c.resumeTakes > 0) || paused != c.wantPaused || took > c.wantWithin {
					t.Errorf("paused is %t after %v (error %v), want %t within %v", paused, took, err, c.wantPaused, c.wantWithin)
				}
				if paused && pauses != c.writeAt {
					t.Errorf("pause %d was taken for a held write, want pause %d", pauses, c.writeAt)
				}
			})
		})
	}
}
