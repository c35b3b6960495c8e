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

// What the process of a node may have too little of.

// limitDescriptors lets nodes open no more connections and files than they have.
// Whoever comes meanwhile waits, and is served soon after the heal.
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

// acceptsWithin is how soon a node has to take connections when it can.
const acceptsWithin = 2 * time.Second

// probeLimit fails the run if a process does not have the descriptors that its
// faults let it.
func (a *arena) probeLimit(name string, host *Host) {
	if err := host.probeLimit(); err != nil {
		a.fail("the descriptors of %s: %w", name, err)
	}
}

// Limit lets the process have no more descriptors than it has now, once more.
func (h *Host) Limit() {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	h.limited++
	if h.limits++; h.limits == 1 {
		h.most = h.descriptors()
	}
}

// Unlimit takes one Limit back.
func (h *Host) Unlimit() {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	h.limits--
}

// unlimited returns what reports whether no Limit has stood since the call.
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

// lacks returns the error of what takes another descriptor, nil if there is one. The
// caller holds the network's lock.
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

// probeLimit listens on one port after the other, as the process could, and reports
// one that can always do so and is limited, or can't and is not. It says nothing if
// faults come or go meanwhile.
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

// How long a process without memory stands still at a time, and works at a time.
const (
	gasps = 100 * time.Millisecond
	works = 50 * time.Millisecond
)

// starve lets nodes have too little memory. What can be seen of that is a process
// that stands still again and again, since its collector and the system look for
// pages, until the system kills it and it is started anew.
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

// upTo draws a time.
func (a *arena) upTo(most time.Duration) time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	return time.Duration(a.rng.Int64N(int64(most)))
}
