package relay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
)

const (
	// silence is how long a probe must receive nothing to confirm a partition.
	silence = 50 * time.Millisecond
	// longDelay is how long a probe must receive nothing to confirm any longer delay.
	longDelay = 200 * time.Millisecond
	// patience is how long a probe waits for its data, in addition to the link's delay. It allows
	// for a busy machine.
	patience = 10 * time.Second
	// probeBytes is the most that a probe of a throttled link sends.
	probeBytes = 64 << 10
)

// Vanished is how long a partition holds data before the relay resets its connection, as a TCP
// timeout would.
const Vanished = 10 * time.Second

var (
	errOver     = errors.New("the connection is over")
	errVanished = errors.New("nothing passed for too long")
)

// A state has a link's active faults. The zero value has none.
type state struct {
	version  uint64 // rises with each change
	cuts     int
	halfOpen int
	delay    time.Duration // the sum of all delays
	jitter   time.Duration
	rates    []int64 // bytes per second, the smallest counts
}

// rate returns the limit in bytes per second, or 0 if there is none.
func (s *state) rate() int64 {
	if len(s.rates) == 0 {
		return 0
	}
	return slices.Min(s.rates)
}

// A link carries all data from one host to another.
type link struct {
	mu      sync.Mutex
	state   state
	changed chan struct{} // closed and replaced at each change
	free    time.Time     // when a throttled link takes the next bytes

	interceptors []*interceptor // replaced at each change
	accepted     atomic.Int64   // the connections that either host has opened, without probes
}

func newLink() *link { return &link{changed: make(chan struct{})} }

func (l *link) now() state {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := l.state
	s.rates = slices.Clone(s.rates)
	return s
}

// change applies f to the state, and wakes the waiting streams.
func (l *link) change(f func(*state)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f(&l.state)
	l.state.version++
	close(l.changed)
	l.changed = make(chan struct{})
}

// due returns the earliest arrival time of data that is sent now.
func (l *link) due() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	delay := l.state.delay
	if l.state.jitter > 0 {
		delay += rand.N(l.state.jitter)
	}
	return time.Now().Add(delay)
}

// slice returns how many of the bytes to send in one write. A throttled link sends 50 ms of
// data at a time.
func (l *link) slice(bytes int) int {
	s := l.now()
	if rate := s.rate(); rate > 0 {
		return int(min(int64(bytes), max(1, rate/20)))
	}
	return bytes
}

// pass blocks until the bytes of a connection, or its end, may pass. It fails
// when done is closed first, or when a cut has held them for too long.
func (l *link) pass(done <-chan struct{}, due time.Time, bytes int, end bool) error {
	var held time.Time
	for {
		wait, cut, changed := l.admit(due, bytes, end)
		if wait == 0 {
			return nil
		}
		if !cut {
			held = time.Time{}
		} else if held.IsZero() {
			held = time.Now()
		}
		if cut {
			wait = Vanished - time.Since(held)
		}
		if wait <= 0 {
			return errVanished
		}
		timer := time.NewTimer(wait)
		select {
		case <-timer.C:
		case <-changed:
		case <-done:
			timer.Stop()
			return errOver
		}
		timer.Stop()
	}
}

// admit returns 0 if the bytes may pass now, and charges them to a throttled link. Otherwise
// it returns how long to wait unless the state changes, and whether the cause is a partition.
func (l *link) admit(due time.Time, bytes int, end bool) (wait time.Duration, cut bool, changed <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	if l.state.cuts > 0 {
		return Vanished, true, l.changed
	}
	if end && l.state.halfOpen > 0 {
		return time.Hour, false, l.changed
	}
	rate := l.state.rate()
	if rate > 0 && l.free.After(due) {
		due = l.free
	}
	if wait = due.Sub(now); wait > 0 {
		return wait, false, l.changed
	}
	if rate > 0 {
		l.free = now.Add(time.Duration(float64(bytes) / float64(rate) * float64(time.Second)))
	}
	return 0, false, nil
}

// opens waits until a handshake can pass in both directions. A half-open link holds the
// handshake's response, as it holds the end of a connection.
func (r *route) opens(done <-chan struct{}) bool {
	return r.there.pass(done, r.there.due(), 0, false) == nil && r.back.pass(done, r.back.due(), 0, true) == nil
}

// Strike implements [nemesis.Links]. If faults of one kind overlap, the link recovers when the
// last of them is healed.
func (n *Net) Strike(ctx context.Context, f *plan.Fault, from, to string) (nemesis.Heal, error) {
	if f.Kind == plan.Reset {
		return nil, n.reset(ctx, from, to)
	}
	undo := n.impair(f, from, to)
	if undo == nil {
		return nil, fmt.Errorf("relays do not support the fault %q", f.Kind)
	}
	if f.Kind == plan.HalfOpen {
		from, to = to, from
	}
	heal := func(ctx context.Context) error {
		undo()
		return n.Verify(ctx, from, to)
	}
	return heal, n.Verify(ctx, from, to)
}

// impair applies a lasting link fault without probing it. It returns nil for any
// other kind of fault.
func (n *Net) impair(f *plan.Fault, from, to string) (undo func()) {
	l := n.link(from, to)
	var take, back func(*state)
	switch f.Kind {
	case plan.Partition:
		// Connections stay open. Their data arrives after the heal, or they are reset after
		// [Vanished].
		take, back = func(s *state) { s.cuts++ }, func(s *state) { s.cuts-- }
	case plan.Slow:
		// Data keeps its order within a connection.
		delay, jitter := time.Duration(f.Delay), time.Duration(f.Jitter)
		take = func(s *state) { s.delay, s.jitter = s.delay+delay, s.jitter+jitter }
		back = func(s *state) { s.delay, s.jitter = s.delay-delay, s.jitter-jitter }
	case plan.Throttle:
		// All connections share the rate.
		rate := int64(f.Bytes)
		take = func(s *state) { s.rates = append(slices.Clone(s.rates), rate) }
		back = func(s *state) {
			i := slices.Index(s.rates, rate)
			s.rates = slices.Delete(slices.Clone(s.rates), i, i+1)
		}
	case plan.HalfOpen:
		// The far host sees its connections reset, while the near host sees them open and silent.
		// Until the heal, the near host does not learn of any closed connection, and its new
		// connections hang. The fault therefore applies to the link from the far host to the near one.
		l = n.link(to, from)
		take = func(s *state) { s.halfOpen++ }
		back = func(s *state) { s.halfOpen-- }
	default:
		return nil
	}
	l.change(take)
	if f.Kind == plan.HalfOpen {
		n.between(from, to, nil, func(c *connection) { c.lose(to) })
	}
	return sync.OnceFunc(func() { l.change(back) })
}

// reset resets both ends of every connection between two hosts. It returns an error if a
// probe's connection survives.
func (n *Net) reset(ctx context.Context, a, b string) error {
	from, to := a, b
	n.mu.Lock()
	if _, placed := n.placed[b]; !placed {
		from, to = b, a
	}
	n.mu.Unlock()
	return n.probe(ctx, from, to, func(p *probe) error {
		n.between(a, b, p, (*connection).reset)
		for _, c := range []*net.TCPConn{p.near, p.far} {
			_ = c.SetReadDeadline(time.Now().Add(patience))
			if _, err := c.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
				return fmt.Errorf("a connection between %s and %s is still open after a reset", a, b)
			}
		}
		return nil
	})
}

// Verify checks with real connections that a link behaves as its active faults require. It
// opens one connection to each of the two hosts that is placed. It takes a few hundred
// milliseconds, or longer if the rate is below 1 KB per second or the faults change meanwhile.
func (n *Net) Verify(ctx context.Context, from, to string) error {
	l := n.link(from, to)
	for {
		before := l.now()
		err := n.verify(ctx, from, to, &before)
		if l.now().version == before.version || ctx.Err() != nil {
			return err
		}
	}
}

func (n *Net) verify(ctx context.Context, from, to string, s *state) error {
	n.mu.Lock()
	_, there := n.placed[to] // even without an address
	_, back := n.placed[from]
	n.mu.Unlock()
	var probes sync.WaitGroup
	var thereErr, backErr error
	if there {
		probes.Go(func() { thereErr = n.probe(ctx, from, to, func(p *probe) error { return s.agrees(p.near, p.far) }) })
	}
	if back {
		probes.Go(func() { backErr = n.probe(ctx, to, from, func(p *probe) error { return s.agrees(p.far, p.near) }) })
	}
	probes.Wait()
	if err := errors.Join(thereErr, backErr); err != nil {
		return fmt.Errorf("from %s to %s: %w", from, to, err)
	}
	return nil
}

// agrees sends data and closes the stream. It returns an error if their arrival contradicts
// the state.
func (s *state) agrees(sender, receiver *net.TCPConn) error {
	size := int64(1)
	if rate := s.rate(); rate > 0 {
		size = min(max(2, rate/4), probeBytes)
	}
	begun := time.Now()
	if _, err := sender.Write(make([]byte, size)); err != nil {
		return err
	}
	if err := sender.CloseWrite(); err != nil {
		return err
	}
	switch {
	case s.cuts > 0:
		return isSilent(receiver, time.Now().Add(silence), "is cut")
	case s.delay > longDelay:
		// Count from the send, so that a delayed probe does not see data that was due.
		return isSilent(receiver, begun.Add(longDelay), fmt.Sprintf("is slowed by %v", s.delay))
	}
	_ = receiver.SetReadDeadline(begun.Add(s.delay + s.jitter + patience))
	if _, err := io.ReadFull(receiver, make([]byte, size)); err != nil {
		return fmt.Errorf("nothing passes: %w", err)
	}
	if takes := time.Since(begun); takes < s.least(size) {
		return fmt.Errorf("%d bytes take %v, which is less than %v", size, takes, s.least(size))
	}
	if s.halfOpen > 0 {
		return isSilent(receiver, time.Now().Add(silence), "is half open")
	}
	if _, err := receiver.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		return fmt.Errorf("the end does not pass: %w", orNil(err))
	}
	return nil
}

// least returns the minimum transfer time of size bytes. It counts only half of a throttled
// link's time, because the first slice passes immediately.
func (s *state) least(size int64) time.Duration {
	if rate := s.rate(); rate > 0 {
		return s.delay + time.Duration(float64(size)/float64(rate)*float64(time.Second)/2)
	}
	return s.delay
}

func isSilent(c *net.TCPConn, until time.Time, why string) error {
	_ = c.SetReadDeadline(until)
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		return fmt.Errorf("it %s, and something arrives: %w", why, orNil(err))
	}
	return nil
}

func orNil(err error) error {
	if err == nil {
		return errors.New("a byte")
	}
	return err
}
