package wire

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure/internal/budget"
	"example.com/tenure/internal/wire/wiretest"
)

func TestStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, near := both(t, Config{PingInterval: 500 * time.Millisecond, StallTimeout: 2 * time.Second, PingTimeout: time.Minute}, echo)
		// callDuring makes a call at the start of a silence, and waits until that is over.
		callDuring := func(silence time.Duration) (took time.Duration, err error) {
			near.Hold(true)
			time.AfterFunc(silence, func() { near.Hold(false) })
			began := time.Now()
			_, err = c.Call(t.Context(), 1, 0, nil)
			took = time.Since(began)
			if resumed := c.Stalled(); resumed != nil {
				if _, err := c.Call(t.Context(), 1, 0, nil); !errors.As(err, new(*NotSent)) {
					t.Errorf("a call on a stalled connection: %v", err)
				}
				<-resumed
			}
			time.Sleep(time.Second)
			return took, err
		}
		for _, step := range []struct {
			name           string
			pause, silence time.Duration
			stalls         bool
		}{
			{"first silence", 0, 5 * time.Second, true},
			{"as long again", 0, 5 * time.Second, false},
			{"after a prompt period", 2 * maxSlowness, 2 * maxSlowness, true},
			{"after an outage", 0, 5 * time.Second, true},
		} {
			time.Sleep(step.pause)
			took, err := callDuring(step.silence)
			if stalled := errors.Is(err, ErrSilent) && errors.As(err, new(*Broken)) && took <= 3*time.Second; stalled != step.stalls || !stalled && err != nil {
				t.Errorf("%s: %v after %v", step.name, err, took)
			}
			if c.Err() != nil {
				t.Fatalf("%s: the connection ended: %v", step.name, c.Err())
			}
		}
	})
}

// On a slow path, a pause in the pings would return as a silence one round trip later.
func TestPingsContinueWhileThePeerIsHeard(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := wiretest.Pipe()
		c := NewConn(near, Config{PingInterval: 500 * time.Millisecond, StallTimeout: 2 * time.Second})
		defer c.Close()
		var peer link
		var pings atomic.Int32
		peer.open(far, Config{})
		defer peer.end(ErrClosed)
		go peer.write()
		go peer.readFrames(0, func(f frame) error {
			if f.kind == kindPing {
				pings.Add(1)
			}
			return nil
		})
		for range 100 {
			peer.send(frame{kind: kindPong})
			time.Sleep(100 * time.Millisecond)
		}
		if n := pings.Load(); n != 10 {
			t.Errorf("got %d pings in 10 s, want one per second", n)
		}
	})
}

func TestBusyHandlerIsNotSilence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := both(t, Config{}, handlerFunc(func(r *Request) {
			time.Sleep(20 * time.Second) // as when it waits for the CPU or a lock
			r.Reply(nil)
		}))
		if _, err := c.Call(t.Context(), 1, 0, nil); err != nil {
			t.Error(err)
		}
	})
}

// With the shared pool empty, neither waiters nor reads use the memory of renewals.
func TestAccountsAreSeparate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const renew, wait, read, share = 1, 2, 3, 8
		admitted := map[byte]int{}
		near, far := wiretest.Pipe()
		go Serve(t.Context(), far, Config{Memory: budget.New(share*requestMemory, 0)}, handlerFunc(func(r *Request) {
			if r.Op == wait && r.Linger() != nil || r.Op != renew && r.Demote() != nil {
				r.Reply(nil)
				return
			}
			admitted[r.Op]++
		}))
		c := NewConn(near, Config{})
		defer c.Close()
		for _, op := range []byte{wait, read, renew} {
			for range 2 * share {
				go c.Call(context.Background(), op, 0, nil)
			}
			time.Sleep(time.Second)
			synctest.Wait()
			if admitted[op] != share {
				t.Errorf("%d requests of operation %d were admitted, want %d", admitted[op], op, share)
			}
		}
	})
}
