package virtual

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"syscall"
	"time"

	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
)

// A link is the path from one host to another, in one direction.
type link struct {
	cuts          int // faults that cut it
	silence       int // counts the transitions from connected to cut
	gone          int // faults for which its far host has vanished
	blocks        int // faults that block the connections opened over it
	delay, jitter time.Duration
	throttles     []int // bytes per second, for each fault that throttles it
	changes       int   // counts changes and resets, for Probe
}

func (n *Net) link(from, to string) *link {
	l := n.links[[2]string{from, to}]
	if l == nil {
		l = &link{}
		n.links[[2]string{from, to}] = l
	}
	return l
}

// passes reports whether anything gets through.
func (l *link) passes() bool { return l.cuts == 0 }

func (l *link) takesDials() bool { return l.cuts == 0 && l.gone == 0 && l.blocks == 0 }

// drains is how long the link takes to pass bytes, without its delay.
func (l *link) drains(bytes int) time.Duration {
	if len(l.throttles) == 0 {
		return 0
	}
	return time.Duration(bytes) * time.Second / time.Duration(slices.Min(l.throttles))
}

// takes returns a random transit time for a packet.
func (n *Net) takes(from, to string) time.Duration {
	l := n.link(from, to)
	return latency + l.delay + time.Duration(n.rng.Int64N(int64(jitter+l.jitter)))
}

// change modifies a link and wakes the connections that wait for it.
func (n *Net) change(from, to string, change func(l *link)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	l := n.link(from, to)
	change(l)
	l.changes++
	for c := range n.conns {
		for _, f := range []*flow{c.in, c.out} {
			if f.from == from && f.to == to {
				f.changed.Broadcast()
			}
		}
	}
}

// Strike implements nemesis.Links.
func (n *Net) Strike(ctx context.Context, f *plan.Fault, from, to string) (nemesis.Heal, error) {
	var heal func()
	switch f.Kind {
	case plan.Partition:
		n.Cut(from, to)
		heal = func() { n.Heal(from, to) }
	case plan.Slow:
		heal = n.Slow(from, to, time.Duration(f.Delay), time.Duration(f.Jitter))
	case plan.Throttle:
		heal = n.Throttle(from, to, f.Bytes)
	case plan.HalfOpen:
		return n.strikeHalfOpen(ctx, from, to)
	case plan.Reset:
		near, far := n.Pair(from, to)
		n.Reset(from, to)
		return nil, errors.Join(isReset(near), isReset(far), n.Probe(from, to)) // new connections must work
	default:
		return nil, errors.New("the simulated network has no such fault")
	}
	return func(context.Context) error {
		heal()
		return n.Probe(from, to)
	}, n.Probe(from, to)
}

// Cut stops all traffic from one host to another until Heal is called. Calls can be nested.
func (n *Net) Cut(from, to string) {
	n.change(from, to, func(l *link) {
		if l.cuts++; l.cuts == 1 {
			l.silence++
			silence := l.silence
			time.AfterFunc(brokenAfter, func() { n.breakSilent(from, to, silence) })
		}
	})
}

// Heal undoes one call of Cut.
func (n *Net) Heal(from, to string) { n.change(from, to, func(l *link) { l.cuts-- }) }

// breakSilent breaks the connections over a link that has been cut ever since.
func (n *Net) breakSilent(from, to string, silence int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if l := n.link(from, to); l.cuts == 0 || l.silence != silence {
		return
	}
	for c := range n.conns {
		if c.between(from, to) {
			c.breakOff(syscall.ETIMEDOUT)
		}
	}
}

// Slow adds a fixed delay and a random delay of up to jitter to a link, until heal is called.
func (n *Net) Slow(from, to string, delay, jitter time.Duration) (heal func()) {
	n.change(from, to, func(l *link) { l.delay, l.jitter = l.delay+delay, l.jitter+jitter })
	return func() {
		n.change(from, to, func(l *link) { l.delay, l.jitter = l.delay-delay, l.jitter-jitter })
	}
}

// Throttle limits each connection on a link to the given bytes per second, until heal is
// called.
func (n *Net) Throttle(from, to string, bytes int) (heal func()) {
	n.change(from, to, func(l *link) { l.throttles = append(l.throttles, bytes) })
	return func() {
		n.change(from, to, func(l *link) {
			i := slices.Index(l.throttles, bytes)
			l.throttles = slices.Delete(l.throttles, i, i+1)
		})
	}
}

// Reset resets the connections between two hosts, at both ends.
func (n *Net) Reset(one, other string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.link(one, other).changes++
	n.link(other, one).changes++
	for c := range n.conns {
		if c.between(one, other) {
			c.breakOff(syscall.ECONNRESET)
		}
	}
}

// isReset closes c, and returns an error unless it had been reset.
func isReset(c *conn) error {
	defer c.Close()
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
		return fmt.Errorf("a connection was reset, and its end at %s says %v", c.host.name, err)
	}
	return nil
}

// HalfOpen closes the connections between two hosts at the far end, without notifying the near
// end. The near host's data is lost, and its dials hang. A connection with unacknowledged data
// times out, and an idle one stays open. HalfOpen returns the near end of one more such
// connection, for a probe. After heal, the far host responds again and resets those
// connections.
func (n *Net) HalfOpen(near, far string) (sample *conn, heal func()) {
	n.change(near, far, func(l *link) {
		l.gone++
		n.link(far, near).changes++
	})
	sample, open := n.orphans(near, far)
	return sample, func() {
		n.change(near, far, func(l *link) {
			l.gone--
			for _, c := range open {
				c.disown()
			}
		})
	}
}

// orphans makes orphans of all near ends, and returns them with one more.
func (n *Net) orphans(near, far string) (sample *conn, open []*conn) {
	n.mu.Lock()
	defer n.mu.Unlock()
	sample, _ = n.pipe(n.Host(near), n.Host(far))
	for c := range n.conns {
		if c.host.name == near && c.peer.host.name == far && c.alone == nil {
			open = append(open, c)
		}
	}
	for _, c := range open {
		c.peer.drop(syscall.ECONNRESET)
		c.alone = &orphan{}
	}
	return sample, open
}

// strikeHalfOpen injects the fault, and probes an affected connection and a new one.
func (n *Net) strikeHalfOpen(ctx context.Context, from, to string) (nemesis.Heal, error) {
	sample, heal := n.HalfOpen(from, to)
	if err := isReset(sample.peer); err != nil {
		return nil, err
	}
	_, _ = sample.Write([]byte("?"))
	_ = sample.SetReadDeadline(time.Now().Add(leeway))
	// A reset may come between.
	if _, err := sample.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) && !errors.Is(err, syscall.ECONNRESET) {
		return nil, fmt.Errorf("a half-open connection says %v at its near end", err)
	}
	_ = sample.SetReadDeadline(time.Time{})
	dialling, cancel := context.WithTimeout(ctx, 4*leeway)
	defer cancel()
	if _, err := n.Host(from).Dial(dialling, addr(to)); !errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
		return nil, fmt.Errorf("the host %s has vanished for %s, whose dial says %v", to, from, err)
	}
	return func(context.Context) error {
		heal()
		defer sample.Close() // it is broken
		// The connection has unacknowledged data, so the far host now resets it.
		if _, err := sample.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) && !errors.Is(err, syscall.ETIMEDOUT) {
			return fmt.Errorf("a half-open connection says %v after the heal", err)
		}
		return n.Probe(from, to)
	}, n.Probe(from, to)
}

const (
	pingBytes = 1 << 10
	pingWaits = 100 * time.Millisecond // at most, for a ping to arrive
	leeway    = 5 * time.Millisecond   // tolerance of a ping's duration
)

// Probe sends bytes over a link on a new connection. It returns an error if a cut link delivers
// them, or if any other link loses them or delivers them too soon. It takes at most 100 ms,
// unless the faults change meanwhile.
func (n *Net) Probe(from, to string) error {
	for {
		n.mu.Lock()
		is := *n.link(from, to)
		n.mu.Unlock()
		took, passed := n.ping(from, to, min(is.latest(), pingWaits))
		n.mu.Lock()
		steady := n.link(from, to).changes == is.changes
		n.mu.Unlock()
		if !steady {
			continue
		}
		if err := is.confirm(took, passed); err != nil {
			return fmt.Errorf("the link %s>%s %w", from, to, err)
		}
		return nil
	}
}

// soonest and latest are when a ping must arrive.
func (l *link) soonest() time.Duration { return latency + l.delay + l.drains(pingBytes) }

func (l *link) latest() time.Duration { return l.soonest() + jitter + l.jitter + leeway }

// confirm returns an error if a ping's result does not match the link's faults.
func (l *link) confirm(took time.Duration, passed bool) error {
	switch {
	case passed && l.cuts > 0:
		return errors.New("is cut and passes bytes")
	case passed && took < l.soonest():
		return fmt.Errorf("passes bytes in %v, which must take at least %v", took, l.soonest())
	case !passed && l.cuts == 0 && l.latest() <= pingWaits:
		return fmt.Errorf("is not cut and passes nothing within %v", l.latest())
	}
	return nil
}

// ping sends bytes and waits for them.
func (n *Net) ping(from, to string, patience time.Duration) (took time.Duration, passed bool) {
	near, far := n.Pair(from, to)
	defer near.Close()
	defer far.Close()
	begun := time.Now()
	_, _ = near.Write(make([]byte, pingBytes)) // the read detects a failure
	_ = far.SetReadDeadline(begun.Add(patience))
	_, err := io.ReadFull(far, make([]byte, pingBytes))
	return time.Since(begun), err == nil
}

// Pair returns both ends of a new connection between two hosts, without dialing. Probes use it.
func (n *Net) Pair(from, to string) (near, far *conn) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.pipe(n.Host(from), n.Host(to))
}
