//go:build unix

package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/client"
	"example.com/tenure/holder"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/internal/longtest"
)

// Nodes restart one after the other, lose their disk and move, while a service holds
// leases and takes others. Who sees to it starts processes, with the same flags
// always, and looks at /readyz. No lease is lost, and each time the cluster goes on.
func TestNodesHealUnderLoad(t *testing.T) {
	longtest.Require(t)
	s := newServers(t)
	s.programs[""] = programPath(os.Environ())
	for id := range s.addrs {
		s.start(id, "")
	}
	for id := range s.addrs {
		s.ready(id)
	}
	load := s.load()
	step := func(what string, do func()) {
		t.Helper()
		start := time.Now()
		do()
		t.Logf("%s: after %v; the longest wait for a grant: %v", what, time.Since(start).Round(time.Millisecond), load.passes())
	}

	for _, id := range []string{"n1", "n2", "n3"} {
		step(id+" restarted", func() {
			s.stop(id)
			s.start(id, "")
			s.ready(id)
		})
	}
	step("n2 emptied", func() {
		s.kill("n2")
		if err := os.RemoveAll(filepath.Join(s.data, "n2")); err != nil {
			t.Fatal(err)
		}
		s.start("n2", "")
		s.ready("n2")
	})
	s.voters(3)
	step("n3 moved, and once more before it could tell anybody", func() {
		s.kill("n3")
		for _, others := range []syscall.Signal{syscall.SIGSTOP, syscall.SIGCONT} {
			_ = s.running["n1"].Process.Signal(others)
			_ = s.running["n2"].Process.Signal(others)
			s.addrs["n3"] = freeport.For(t)
			log := s.start("n3", "")
			if others == syscall.SIGSTOP {
				await(t, "n3 to seek its cluster", func() bool { return strings.Contains(log(), "candidate") })
				s.kill("n3")
			}
		}
		s.ready("n3")
	})
	s.voters(3)
	load.end()
}

// await waits until something is so.
func await(t *testing.T, what string, so func() bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); !so(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("waited in vain for %s", what)
		}
	}
}

func (u *servers) kill(id string) {
	_ = u.running[id].Process.Kill()
	_ = u.running[id].Wait()
}

// ready waits until a node says that it is.
func (u *servers) ready(id string) {
	u.t.Helper()
	said := ""
	defer func() {
		if u.t.Failed() {
			u.t.Logf("%s: %s", id, said)
		}
	}()
	await(u.t, id+" to be ready", func() bool {
		answer, err := http.Get("http://" + u.addrs[id] + "/readyz")
		if err != nil {
			said = err.Error()
			return false
		}
		defer answer.Body.Close()
		body, _ := io.ReadAll(answer.Body)
		said = string(body)
		return answer.StatusCode == http.StatusOK
	})
}

// voters waits until the cluster has so many, each at its present address.
func (u *servers) voters(want int) {
	u.t.Helper()
	await(u.t, fmt.Sprint(want, " voters"), func() bool {
		out, _ := u.call("", "members")
		for _, addr := range u.addrs {
			if !strings.Contains(out, addr) {
				return false
			}
		}
		return strings.Count(out, " voter ")+strings.Count(out, " leader ") == want
	})
}

// A load is a service that keeps some leases, and takes and gives back others all the
// time.
type load struct {
	t      *testing.T
	holder *holder.Holder
	leases []*holder.Lease
	passed atomic.Int64 // grants since the load began
	worst  atomic.Int64 // longest time between two of them since the last look
	stop   func()
}

func (u *servers) load() *load {
	var addrs []string
	for _, addr := range u.addrs {
		addrs = append(addrs, addr)
	}
	store, err := client.Dial(client.Config{Addrs: addrs})
	if err != nil {
		u.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	l := &load{t: u.t}
	// The TTL is long so that a slow machine loses none.
	if l.holder, err = holder.New(holder.Config{Store: store, Replica: "service", TTL: tenure.DefaultLargestTTL}); err != nil {
		u.t.Fatal(err)
	}
	// Who comes and goes has an ordinary one: how soon it tries again depends on it.
	passing, err := holder.New(holder.Config{Store: store, Replica: "passing"})
	if err != nil {
		u.t.Fatal(err)
	}
	keys := make([]string, 200)
	for i := range keys {
		keys[i] = fmt.Sprint("tenant-", i)
	}
	for _, a := range l.holder.AcquireMany(ctx, keys) {
		if a.Err != nil {
			u.t.Fatal(a.Err)
		}
		l.leases = append(l.leases, a.Lease)
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		for last := time.Now(); ctx.Err() == nil; {
			lease, err := passing.Acquire(ctx, "passing")
			if err != nil {
				continue // it is tried until the attempt's time is over
			}
			l.passed.Add(1)
			l.worst.Store(max(l.worst.Load(), int64(time.Since(last))))
			last = time.Now()
			_ = lease.Release(ctx)
		}
	}()
	l.stop = func() { cancel(); <-done }
	u.t.Cleanup(func() { // the nodes may be gone
		l.stop()
		_ = store.Close()
		ended, end := context.WithCancel(context.Background())
		end()
		_ = l.holder.Close(ended)
		_ = passing.Close(ended)
	})
	return l
}

// passes waits until something is granted again, and returns the longest wait since
// the last call.
func (l *load) passes() time.Duration {
	l.t.Helper()
	before := l.passed.Load()
	await(l.t, "a grant", func() bool { return l.passed.Load() > before+1 })
	return time.Duration(l.worst.Swap(0)).Round(time.Millisecond)
}

// end checks that the service still has all its leases, and that the cluster agrees.
func (l *load) end() {
	l.t.Helper()
	l.stop()
	for _, lease := range l.leases {
		if err := errors.Join(lease.AssertHeld(), lease.Release(context.Background())); err != nil {
			l.t.Errorf("%s: %v", lease.Key(), err)
		}
	}
}
