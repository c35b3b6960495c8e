// Package feed serves the watches of a node's process and of its clients.
package feed

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/expiry"
	"example.com/tenure/internal/machine"
	"example.com/tenure/internal/watch"
	"example.com/tenure/internal/wire"
	"example.com/tenure/node/internal/lifetime"
)

const (
	// followTime limits a client's wait for an event. The empty response then shows
	// the client how recent its view is. followIdle is how long an unused feed is kept.
	followTime = time.Second
	followIdle = 30 * time.Second
	// followMore is how long a response waits to batch more events. The wait grows by followEach
	// per client, up to followMost, so that many clients do not use all CPUs. A block has at most
	// mostFollowed events.
	followMore   = time.Millisecond
	followEach   = 100 * time.Microsecond
	followMost   = 20 * time.Millisecond
	mostFollowed = 4096
	// feedBytes limits the events that all feeds keep for lagging clients. Each feed gets an equal
	// share, and at least leastFeed while it has a client. answerBytes is the approximate size
	// limit of a response. An event that is not in a block yet counts as eventBytes.
	feedBytes   = 16 << 20
	leastFeed   = 64 << 10
	answerBytes = 1 << 20
	eventBytes  = 72
	// mostFeeds limits the number of feeds. At the limit, a new feed evicts an idle one.
	mostFeeds = 1024
	// All feeds together may check the expiry of judgedShare times the number of held tenures, and
	// of at least leastJudged. Each takes about 150 bytes.
	leastJudged = 1 << 16
	judgedShare = 4
	// A feed that checks at most fewJudged tenures is small, such as that of a fleet's members.
	// Small feeds share a separate budget of leastJudged, so that large ones cannot exclude them.
	fewJudged = 512
)

// Freshness reports how recent the node's state is.
type Freshness interface {
	// Age returns how old the state may be, or a negative value if that is unknown.
	Age() time.Duration
	// JustCaughtUp reports whether the node may have seen grants late a moment ago.
	JustCaughtUp() bool
}

// A Server has the watches of this node's clients. Identical watches share a feed, so that each
// event is found, checked and encoded once. It is safe for concurrent use.
type Server struct {
	life    *lifetime.Lifetime
	clock   tenure.Clock
	machine *machine.Machine
	ring    *watch.Ring
	fresh   Freshness

	mu    sync.Mutex
	open  map[tenure.WatchOptions]*feed
	count atomic.Int64 // of open
}

// NewServer returns a server for the events that a machine appends to a ring.
func NewServer(life *lifetime.Lifetime, clock tenure.Clock, m *machine.Machine, ring *watch.Ring, fresh Freshness) *Server {
	return &Server{life: life, clock: clock, machine: m, ring: ring, fresh: fresh}
}

// Watch begins a watch within this process.
func (s *Server) Watch(o tenure.WatchOptions) (tenure.Watch, error) {
	if err := o.Validate(); err != nil {
		return nil, err
	}
	w := s.ring.Watch(o)
	if o.Expiry == "" {
		return w, nil
	}
	age := func() (time.Duration, bool) {
		return s.fresh.Age(), s.fresh.JustCaughtUp()
	}
	return expiry.Watch(w, s.clock, o.Expiry, s.machine, age), nil
}

// Serve begins a client's watch, or answers its call for the next events.
func (s *Server) Serve(ctx context.Context, ask *wire.Follow) ([]byte, error) {
	if ask.ID == "" {
		return s.join(ask.Options)
	}
	s.mu.Lock()
	f := s.open[ask.Options]
	if f == nil || f.id != ask.ID {
		s.mu.Unlock()
		return nil, &tenure.UnavailableError{Reason: "the watch was not polled in time: start a new one"}
	}
	f.enter()
	s.mu.Unlock()
	defer f.leave()
	return f.next(ctx, ask.Next)
}

// join adds a client to a feed, and opens the feed if necessary. A new feed is assumed to check
// all tenures. Its tenures are counted only if that assumption exceeds the budget.
func (s *Server) join(o tenure.WatchOptions) ([]byte, error) {
	if o.Expiry == "" {
		return s.tryJoin(o, 0)
	}
	_, held := s.machine.Len()
	begun, err := s.tryJoin(o, max(held, fewJudged+1))
	if errors.Is(err, tenure.ErrUnavailable) {
		page, failed := s.machine.List(s.life.Context(), tenure.Listing{Prefix: o.Expiry, Limit: fewJudged})
		if failed == nil && page.Cursor == "" {
			return s.tryJoin(o, max(len(page.Views), 1))
		}
	}
	return begun, err
}

func (s *Server) tryJoin(o tenure.WatchOptions, judges int) ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f := s.open[o]
	if f == nil {
		w, err := s.Watch(o)
		if err != nil {
			return nil, err
		}
		if err := s.makeRoom(judges); err != nil {
			w.Close()
			return nil, err
		}
		ctx, end := context.WithCancel(s.life.Context())
		f = &feed{server: s, id: rand.Text(), options: o, watch: w, end: end, judged: make(map[string]tenure.Event)}
		if s.open == nil {
			s.open = make(map[tenure.WatchOptions]*feed)
		}
		s.open[o] = f
		s.count.Store(int64(len(s.open)))
		s.life.Go(func() { f.read(ctx) })
	}
	f.enter()
	defer f.leave()
	return f.begin(), nil
}

// makeRoom frees capacity for one more feed that checks the given number of tenures. The caller
// holds the lock.
func (s *Server) makeRoom(judged int) error {
	_, held := s.machine.Len()
	few, most := judged <= fewJudged, max(leastJudged, judgedShare*held)
	if few {
		most = leastJudged
	}
	counts := func(judges int) bool { return judges > 0 && (judges <= fewJudged) == few }
	if judged > 0 {
		for _, f := range s.open {
			if judges := f.judges(held); counts(judges) {
				judged += judges
			}
		}
	}
	full := func() bool { return len(s.open) >= mostFeeds || judged > most }
	for _, f := range s.open { // random order most likely evicts a feed of a client that opens many
		if !full() {
			return nil
		}
		judges := f.judges(held)
		if !counts(judges) && judged > most || judges > 0 && !f.rests() {
			continue
		}
		if s.drop(f) && counts(judges) {
			judged -= judges
		}
	}
	if !full() {
		return nil
	}
	return &tenure.UnavailableError{Reason: fmt.Sprintf("clients watch %d different sets of keys at this node, which is its limit: try another node or retry later", len(s.open))}
}
