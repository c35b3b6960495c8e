package storage

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// A call that hangs makes the node silent after StallAfter, and no sooner, and
// fails nothing: it is acknowledged in the end.
func TestHangingCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGuarded(t, Memory())
		free := make(chan struct{})
		g.faults.on("StoreLogs", func() error { <-free; return nil })
		stored := make(chan error, 1)
		go func() { stored <- g.ForNode().Log.StoreLog(command(1, 1)) }()

		time.Sleep(DefaultStallAfter - time.Millisecond)
		if g.Stalled() {
			t.Error("it stalled early")
		}
		time.Sleep(2 * time.Millisecond)
		if !g.Stalled() {
			t.Error("it did not stall")
		}
		time.Sleep(time.Hour)
		if g.Err() != nil || !g.Stalled() {
			t.Errorf("after an hour: stalled %v, failed %v", g.Stalled(), g.Err())
		}
		close(free)
		if err := <-stored; err != nil || g.Stalled() {
			t.Errorf("in the end: stalled %v, %v", g.Stalled(), err)
		}
		if err := g.Close(); err != nil {
			t.Error(err)
		}
	})
}

// A stall ends when its call returns, also with others behind it, each of which
// is judged by its own age.
func TestStallEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGuarded(t, Memory())
		free := make(chan struct{})
		g.faults.on("StoreLogs", func() error { <-free; return nil })
		again := make(chan struct{})
		g.faults.on("Set", func() error { <-again; return nil })
		go g.ForNode().Log.StoreLog(command(1, 1))
		time.Sleep(2 * DefaultStallAfter)
		go g.ForNode().Stable.Set([]byte("k"), []byte("v"))
		time.Sleep(DefaultStallAfter / 2)
		close(free)
		synctest.Wait()
		if g.Stalled() {
			t.Error("the stall did not end with its call")
		}
		time.Sleep(DefaultStallAfter/2 - time.Millisecond)
		if g.Stalled() {
			t.Error("the next call stalled before its time")
		}
		time.Sleep(2 * time.Millisecond)
		if !g.Stalled() {
			t.Error("the next call did not stall")
		}
		close(again)
		if err := g.Close(); err != nil {
			t.Error(err)
		}
	})
}

// Many quick calls never stall, however long they go on.
func TestQuickCallsNeverStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGuarded(t, Memory())
		g.faults.on("StoreLogs", func() error { time.Sleep(DefaultStallAfter * 9 / 10); return nil })
		var stalls atomic.Int32
		for i := range uint64(100) {
			if err := g.ForNode().Log.StoreLog(command(i+1, 1)); err != nil {
				t.Fatal(err)
			}
			if g.Stalled() {
				stalls.Add(1)
			}
		}
		if stalls.Load() != 0 || g.Err() != nil {
			t.Errorf("%d stalls, failed %v", stalls.Load(), g.Err())
		}
		if stats := g.WriteStats(); stats.Writes != 100 || stats.Entries != 100 ||
			stats.Total != 90*DefaultStallAfter {
			t.Errorf("statistics: %+v", stats)
		}
		if err := g.Close(); err != nil {
			t.Error(err)
		}
	})
}

// A snapshot that takes long to write or to read is no stall, and no failure.
func TestSlowSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGuarded(t, Memory())
		for _, call := range []string{"sink.Write", "sink.Close", "Open", "source.Read"} {
			g.faults.on(call, func() error {
				time.Sleep(time.Minute)
				if g.Stalled() {
					t.Errorf("it stalled in %s", call)
				}
				return nil
			})
		}
		sink, err := g.ForNode().Snapshots.Create(1, 1, 1, raft.Configuration{}, 1, nil)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := sink.Write(make([]byte, 3*blockSize)); err != nil {
			t.Fatal(err)
		}
		if err := sink.Close(); err != nil {
			t.Fatal(err)
		}
		if err := g.ForNode().Stable.SetUint64(keyCurrentTerm, 1); err != nil {
			t.Fatal(err)
		}
		if err := g.Check(); err != nil {
			t.Error(err)
		}
		if err := g.Close(); err != nil {
			t.Error(err)
		}
	})
}

func TestFailAfter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGuarded(t, Memory())
		defer g.Close()
		g.cfg.FailAfter = time.Minute
		for i, delay := range []time.Duration{59 * time.Second, 59 * time.Second, 61 * time.Second} {
			g.faults.on("StoreLogs", func() error { time.Sleep(delay); return nil })
			err := g.ForNode().Log.StoreLog(command(uint64(i+1), 1))
			if want := delay > time.Minute; (err != nil) != want || (g.Err() != nil) != want {
				t.Errorf("a write of %v returned %v; the guard reports %v", delay, err, g.Err())
			}
		}
	})
}
