package holdertest

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"example.com/tenure"
	"example.com/tenure/fsm"
	"example.com/tenure/internal/expiry"
	"example.com/tenure/internal/leader"
	"example.com/tenure/internal/machine"
	"example.com/tenure/internal/route"
	"example.com/tenure/internal/watch"
)

// store is [route.Store], which a Store has without showing it.
type store = route.Store

// A Store is a [tenure.Store] in memory: the leader and the state machine of a
// node, over a log that commits at once. All methods can be called concurrently.
type Store struct {
	store
	clock   tenure.Clock
	machine *machine.Machine
	ring    *watch.Ring
	index   uint64 // of the newest entry

	mu     sync.Mutex // who has it leads
	leader *leader.Sequencer
	timer  tenure.Timer // for what the leader has to do without a request
}

// NewStore returns an empty store that judges expiry by clock; nil is
// [tenure.MonotonicClock]. Its largest TTL is [tenure.DefaultLargestTTL]. It need
// not be closed: it has no goroutine of its own.
func NewStore(clock tenure.Clock) *Store {
	clock = cmp.Or(clock, tenure.MonotonicClock())
	s := &Store{clock: clock, ring: watch.NewRing(watch.DefaultSize)}
	largest := func() time.Duration { return tenure.DefaultLargestTTL }
	s.store = (&route.Router{Endpoint: s.endpoint, Clock: clock, Largest: largest, Single: true}).Store()
	s.machine = machine.New(machine.Config{
		Clock:    clock,
		StoredAt: func(index, term uint64) (time.Duration, bool) { return 0, false },
		Fail:     broken,
		Ring:     s.ring,
	})
	s.machine.Lead(true)
	s.SetReachable(true)
	return s
}

func broken(err error) { panic(fmt.Sprintf("holdertest: %v", err)) }

// SetReachable says whether the store answers. While it does not, every call
// is answered at once as unavailable and not applied, those that wait in the queue
// included. Time goes on: tenures expire.
func (s *Store) SetReachable(reachable bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case reachable == (s.leader != nil):
	case reachable:
		s.leader = leader.New(leader.Config{
			Machine:   s.machine,
			Clock:     s.clock,
			Propose:   s.propose,
			Stalled:   func() bool { return false },
			Bootstrap: fsm.Settings{ClusterID: "holdertest", LargestTTL: tenure.DefaultLargestTTL, Version: fsm.NewestVersion()},
			Fail:      broken,
		})
		s.advance()
	default:
		s.leader.Close()
		s.leader = nil
	}
}

// propose commits an entry.
func (s *Store) propose(data []byte) <-chan leader.Outcome {
	s.index++
	out := make(chan leader.Outcome, 1)
	out <- leader.Outcome{Applied: s.machine.Apply(machine.Entry{Index: s.index, Term: 1, Data: data})}
	return out
}

// advance lets the leader do what there is to do, now and when more is due. It is
// called with the lock held.
func (s *Store) advance() {
	if s.leader == nil {
		return
	}
	if s.timer != nil {
		s.timer.Stop()
		s.timer = nil
	}
	if due, ok := s.leader.Advance(); ok {
		s.timer = s.clock.AfterFunc(max(due-s.clock.Now(), 0), func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.advance()
		})
	}
}

// endpoint returns the leader, for one request.
func (s *Store) endpoint(ctx context.Context) (route.Endpoint, error) {
	if err := ctx.Err(); err != nil {
		return nil, &tenure.UnavailableError{Reason: "nothing was sent", Err: err}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.leader == nil {
		return nil, &tenure.UnavailableError{Reason: "the store in memory was made unreachable"}
	}
	return endpoint{s, s.leader}, nil
}

type endpoint struct {
	*Store
	leader *leader.Sequencer
}

// Lease implements [route.Endpoint].
func (e endpoint) Lease(ctx context.Context, b route.Batch) []tenure.Result {
	done := make(chan struct{})
	req := &leader.Request{Commands: b.Commands, Waits: b.Waits, Done: func(*leader.Request) { close(done) }}
	if err := e.submit(req); err != nil {
		return b.Fail(err)
	}
	select {
	case <-done:
		return req.Results
	case <-ctx.Done():
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	defer e.advance()
	return e.leader.End(req, ctx.Err())
}

func (e endpoint) submit(req *leader.Request) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	defer e.advance()
	return e.leader.Submit(req)
}

// Get returns what the store knows of a key.
func (s *Store) Get(key string) tenure.View { return s.machine.View(key) }

// List returns a page of records, in the order of the keys' bytes, as a node
// does. While the store is unreachable the error is a
// [*tenure.UnavailableError].
func (s *Store) List(ctx context.Context, l tenure.Listing) (tenure.Page, error) {
	if err := l.Validate(); err != nil {
		return tenure.Page{}, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if ctx.Err() != nil || s.leader == nil {
		return tenure.Page{}, &tenure.UnavailableError{Reason: "the store in memory can't be reached", Err: ctx.Err()}
	}
	l.Limit = cmp.Or(l.Limit, tenure.DefaultListing)
	return s.machine.List(ctx, l)
}

// Watch begins a watch of the store, as a node does. It goes on while the store
// is unreachable: what it is told happened before.
func (s *Store) Watch(o tenure.WatchOptions) (tenure.Watch, error) {
	if err := o.Validate(); err != nil {
		return nil, err
	}
	w := s.ring.Watch(o)
	if o.Expiry == "" {
		return w, nil
	}
	return expiry.Watch(w, s.clock, o.Expiry, s.machine, func() (time.Duration, bool) { return 0, false }), nil
}
