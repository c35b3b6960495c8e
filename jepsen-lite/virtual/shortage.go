package virtual

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"syscall"
	"time"

	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
)

// This file simulates a shortage of file descriptors or memory.

// limitDescriptors keeps nodes from opening more connections and files. New connections wait,
// and must be served soon after the fault is healed.
func (a *arena) limitDescriptors(_ *plan.Fault, names []string) func() {
	return each(names, func(name string) func() {
		s := a.nodes[name]
		s.mu.Lock()
		host, run := s.host, s.runs
		s.mu.Unlock()
		host.Limit()
		a.probeLimit(name, host)
		_ = a.answersWithin(name, 4*leeway) // it does if it has closed something meanwhile
		return func() {
			host.Unlimit()
			undisturbed := s.undisturbed(run)
			a.probeLimit(name, host)
			if !a.answersWithin(name, acceptsWithin) && undisturbed() {
				a.breach(name, "accepts no connection %v after its file descriptor limit was lifted", acceptsWithin)
			}
		}
	})
}

// acceptsWithin is how soon a node must accept connections after the limit is lifted.
const acceptsWithin = 2 * time.Second

// probeLimit fails the run if a process's descriptor limit does not match its faults.
func (a *arena) probeLimit(name string, host *Host) {
	if err := host.probeLimit(); err != nil {
		a.fail("the descriptors of %s: %w", name, err)
	}
}

// Limit restricts the process to its current number of descriptors until Unlimit is called.
// Calls can be nested.
func (h *Host) Limit() {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	h.limited++
	if h.limits++; h.limits == 1 {
		h.most = h.descriptors()
	}
}

// Unlimit undoes one call of Limit.
func (h *Host) Unlimit() {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	h.limits--
}

// unlimited returns a function that reports whether no limit has been active since this call.
func (h *Host) unlimited() func() bool {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	free, limited := h.limits == 0, h.limited
	return func() bool {
		h.net.mu.Lock()
		defer h.net.mu.Unlock()
		return free && h.limited == limited
	}
}

// descriptors returns how many the process has: one for each listener, and for each
// connection that it dialled or accepted. The caller holds the network's lock.
func (h *Host) descriptors() (open int) {
	for c := range h.net.conns {
		if c.host == h && !c.waits {
			open++
		}
	}
	for _, l := range h.net.listeners {
		if l.host == h {
			open++
		}
	}
	return open
}

// lacks returns an error if the process cannot open another descriptor. The caller holds the
// network's lock.
func (h *Host) lacks() error {
	if h.limits > 0 && h.descriptors() >= h.most {
		return syscall.EMFILE
	}
	return nil
}

// canOpen is lacks for files.
func (h *Host) canOpen(what string) error {
	if h == nil { // the disk's own probe
		return nil
	}
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	if err := h.lacks(); err != nil {
		return fmt.Errorf("open %s: %w", what, err)
	}
	return nil
}

// manyDescriptors are more than a process closes while it is probed.
const manyDescriptors = 100

// probeLimit opens listeners as the process, and returns an error if the result does not match
// its limit. It returns nil if the faults change meanwhile.
func (h *Host) probeLimit() error {
	limits, lacks := h.standing(), false
	for i := 1; i <= manyDescriptors && !lacks; i++ {
		l, err := h.Listen(fmt.Sprintf("%s:%d", h.name, i)) // another probe may have the port
		if err == nil {
			defer l.Close()
		}
		lacks = errors.Is(err, syscall.EMFILE)
	}
	if h.standing() == limits && limits >= 0 && lacks != (limits > 0) {
		return fmt.Errorf("%d faults limit them, and it lacks one: %v", limits, lacks)
	}
	return nil
}

// standing returns how many faults limit the process, -1 if it has ended.
func (h *Host) standing() int {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	if h.gone {
		return -1
	}
	return h.limits
}

// A process that is short of memory alternates between pauses and work of these lengths.
const (
	gasps = 100 * time.Millisecond
	works = 50 * time.Millisecond
)

// starve simulates a shortage of memory. Each node pauses repeatedly, as it would for garbage
// collection and paging, and is then killed and restarted.
func (a *arena) starve(_ *plan.Fault, names []string) func() {
	return each(names, func(name string) func() {
		s := a.nodes[name]
		ctx, end := context.WithCancel(a.ctx)
		var starving sync.WaitGroup
		starving.Go(func() {
			for ctx.Err() == nil {
				goOn := a.standStill(s)
				nemesis.Sleep(ctx, a.upTo(gasps))
				goOn()
				nemesis.Sleep(ctx, a.upTo(works))
			}
		})
		return func() {
			end()
			starving.Wait()
			a.bringDown(s)
			a.restart(s)
		}
	})
}

// upTo returns a random duration.
func (a *arena) upTo(most time.Duration) time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	return time.Duration(a.rng.Int64N(int64(most)))
}
