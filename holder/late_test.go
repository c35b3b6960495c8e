package holder_test

import (
	"context"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
)

// A post brings requests to the store, and answers back, late or never. What is on
// its way arrives, also if nobody waits for the answer any more.
type post struct {
	*holdertest.Store
	rng func(n int64) int64
}

func (p *post) delay() time.Duration {
	if p.rng(8) == 0 {
		return time.Duration(p.rng(int64(2 * time.Second)))
	}
	return time.Duration(p.rng(int64(5 * time.Millisecond)))
}

func (p *post) carry(ctx context.Context, n int, send func(ctx context.Context) []tenure.Result) []tenure.Result {
	there, back, lost := p.delay(), p.delay(), p.rng(12) == 0
	answer := make(chan []tenure.Result, 1)
	go func() {
		time.Sleep(there)
		call, cancel := context.WithCancel(context.Background())
		defer cancel()
		defer context.AfterFunc(ctx, func() { time.Sleep(there); cancel() })()
		results := send(call)
		time.Sleep(back)
		if !lost {
			answer <- results
		}
	}()
	select {
	case results := <-answer:
		return results
	case <-ctx.Done():
		return unanswered(n, &tenure.UnavailableError{MaybeApplied: true, Reason: "no answer", Err: ctx.Err()})
	}
}

func (p *post) Acquire(ctx context.Context, r tenure.AcquireRequest) []tenure.Result {
	return p.carry(ctx, len(r.Asks), func(ctx context.Context) []tenure.Result { return p.Store.Acquire(ctx, r) })
}

func (p *post) Renew(ctx context.Context, r tenure.RenewRequest) []tenure.Result {
	return p.carry(ctx, len(r.Renewals), func(ctx context.Context) []tenure.Result { return p.Store.Renew(ctx, r) })
}

func (p *post) Release(ctx context.Context, r tenure.ReleaseRequest) []tenure.Result {
	return p.carry(ctx, len(r.Endings), func(ctx context.Context) []tenure.Result { return p.Store.Release(ctx, r) })
}

func (p *post) Forget(ctx context.Context, r tenure.ForgetRequest) []tenure.Result {
	return p.carry(ctx, len(r.Tenures), func(ctx context.Context) []tenure.Result { return p.Store.Forget(ctx, r) })
}

// A struggle is some holders that want one key, each in all ways that there are.
type struggle struct {
	*testing.T
	post *post
	rng  func(n int64) int64

	mu     sync.Mutex
	wanted tenure.Successor // who was the last to ask to be released to
	leases map[*holder.Lease]bool
}

func (s *struggle) get(ctx context.Context, h *holder.Holder) (l *holder.Lease, err error) {
	switch s.rng(4) {
	case 0:
		return h.Acquire(ctx, key)
	case 1:
		return h.AcquireWait(ctx, key)
	case 2:
		r := s.post.Store.Acquire(ctx, tenure.AcquireRequest{Owner: h.Owner(), Asks: []tenure.Ask{{Key: key, RequestID: h.Successor().RequestID, TTL: time.Second}}})[0]
		if r.Err != nil {
			return nil, r.Err
		}
		got := h.Adopt(ctx, []tenure.Tenure{{Key: key, Epoch: r.Grant.Record.Epoch}})[0]
		return got.Lease, got.Err
	}
	next := h.Successor()
	s.mu.Lock()
	s.wanted = next
	s.mu.Unlock()
	for range 3 { // the later ones are in vain
		short, cancel := context.WithTimeout(ctx, time.Duration(s.rng(int64(time.Second))))
		l, err = h.Collect(short, key, next.RequestID)
		cancel()
		if err == nil {
			break
		}
	}
	return l, err
}

func (s *struggle) end(ctx context.Context, l *holder.Lease) {
	s.mu.Lock()
	next := s.wanted
	s.mu.Unlock()
	switch n := s.rng(6); {
	case n == 0:
		_, _ = l.Forget(ctx)
	case n == 1:
		_ = l.ReleaseForgotten(ctx)
	case n < 4 && next.Owner != "":
		_ = l.ReleaseTo(ctx, next)
	default:
		_ = l.Release(ctx)
	}
}

func (s *struggle) want(ctx context.Context, h *holder.Holder) {
	for ctx.Err() == nil {
		call, cancel := context.WithTimeout(ctx, time.Duration(s.rng(int64(3*time.Second))))
		l, err := s.get(call, h)
		cancel()
		if err != nil {
			time.Sleep(time.Duration(s.rng(int64(100 * time.Millisecond))))
			continue
		}
		s.mu.Lock()
		s.leases[l] = true
		s.mu.Unlock()
		for l.Err() == nil && ctx.Err() == nil {
			time.Sleep(time.Duration(s.rng(int64(time.Second))))
			call, cancel := context.WithTimeout(ctx, time.Duration(s.rng(int64(2*time.Second))))
			s.end(call, l)
			cancel()
		}
		s.mu.Lock()
		delete(s.leases, l)
		s.mu.Unlock()
	}
}

// look checks that a gate is open only beside its own tenure.
func (s *struggle) look() (open int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for l := range s.leases {
		if l.Remaining() == 0 {
			continue
		}
		open++
		if r := s.post.Get(key).Record; (!r.Held || r.Epoch != l.Epoch()) && l.Remaining() > 0 {
			s.Errorf("the gate of epoch %d is open beside %+v", l.Epoch(), r)
		}
	}
	return open
}

// Goal (claim A): however a key comes to a holder and leaves it, and however late the
// requests of calls that have ended arrive, a gate is open only while its tenure
// stands.
func TestLateRequestsOpenNoGate(t *testing.T) {
	if testing.Short() {
		t.Skip("slow")
	}
	seed, open := rand.Uint64(), 0
	t.Logf("seed %d", seed)
	for i := range uint64(50) {
		synctest.Test(t, func(t *testing.T) {
			clock, rng := tenure.MonotonicClock(), lockedRand(seed+i)
			s := &struggle{T: t, post: &post{holdertest.NewStore(clock), rng}, rng: rng, leases: make(map[*holder.Lease]bool)}
			ctx, cancel := context.WithCancel(t.Context())
			var all sync.WaitGroup
			for range 3 {
				h, err := holder.New(holder.Config{Store: s.post, Replica: "r", TTL: time.Second, Clock: clock})
				if err != nil {
					t.Fatal(err)
				}
				all.Go(func() {
					s.want(ctx, h)
					_ = h.Close(context.Background())
				})
			}
			for range 10_000 {
				time.Sleep(2 * time.Millisecond)
				open += s.look()
			}
			cancel()
			all.Wait()
			time.Sleep(10 * time.Second) // for what is on its way
		})
	}
	if open == 0 {
		t.Error("no gate was ever open: nothing was tested")
	}
}
