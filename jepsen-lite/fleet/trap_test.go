package fleet

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"example.com/tenure/jepsen-lite/plan"
)

// A write can pass at any moment while a trap is being set. Here one starts after each new
// interceptor. The first write that closes the trap must be the one that the trap holds.
func TestWriteThatClosesATrapIsHeld(t *testing.T) {
	requests, responses := []string{"r1>db"}, []string{"db>r1"}
	for name, c := range map[string]struct {
		set     func(*attempt) *trap
		applied bool // the store gets the write
	}{
		"the request":  {func(try *attempt) *trap { return try.trapFromWrite(requests) }, false},
		"the response": {func(try *attempt) *trap { return try.trapAfterWrite(requests, responses) }, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			a, service := testArena(Config{}, r1)
			try := testAttempt(a, "", 0, 0)
			service.values.track("k", 4711)
			interceptors := make(map[string][]func(string, []byte)) // by sender
			send := func(from, message string) {
				for _, see := range interceptors[from] {
					see("conn", []byte(message))
				}
			}
			var applied, acknowledged atomic.Int32
			var seen int32 // the writes that began while the requests were watched
			try.target.tap = func(from, _ string, see func(string, []byte)) func() {
				interceptors[from] = append(interceptors[from], see)
				if len(interceptors["r1"]) == 0 {
					return func() {}
				}
				seen++
				go func() {
					send("r1", "set 4711")
					applied.Add(1)
					send("db", "ok")
					acknowledged.Add(1)
				}()
				synctest.Wait()
				return func() {}
			}
			tr := c.set(try)
			defer tr.release()
			if !tr.isClosed() || acknowledged.Load() > 0 || (applied.Load() > 0) != c.applied {
				t.Errorf("a trap for %s: closed is %t; of %d writes, %d were applied and %d acknowledged", name, tr.isClosed(), seen, applied.Load(), acknowledged.Load())
			}
		})
	}
}

func TestTrapHoldsTheCommitOfSomeWrite(t *testing.T) {
	for steps, want := range map[string]string{
		"4711 4711":                "[4711 4711 4711]",
		"begin 4711 commit begin":  "[commit 4711 begin]",
		"begin 4711 update commit": "[update 4711 commit]",
	} {
		synctest.Test(t, func(t *testing.T) {
			a, service := testArena(Config{}, r1)
			service.values.track("k", 4711)
			try := testAttempt(a, plan.Crash, 0, 0)
			var see func(string, []byte)
			try.target.tap = func(_, _ string, f func(string, []byte)) func() { see = f; return func() {} }
			defer try.trapCommits([]string{"r1>db"}).release()
			held := make([]string, 3)
			for conn := range held {
				go func() {
					for _, held[conn] = range strings.Fields(steps) {
						see(fmt.Sprint(conn), []byte(held[conn]))
					}
					held[conn] = "nothing"
				}()
				synctest.Wait()
			}
			if got := fmt.Sprint(held); got != want {
				t.Errorf("%s: held %s, want %s", steps, got, want)
			}
		})
	}
}
