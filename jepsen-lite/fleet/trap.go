package fleet

import (
	"context"
	"slices"
	"sync"
	"time"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
)

// A trap lets the messages on some links pass until it is closed, and then holds them until
// it is released.
type trap struct {
	close, release func()
	closed         <-chan struct{}
	released       <-chan struct{}
	stops          []func() // of its interceptors

	mu     sync.Mutex
	held   []string // the connections with a held message
	writes []string // those whose held message contains a write's value
	keys   []string // of these writes
}

func (t *attempt) newTrap() *trap {
	closed, released := make(chan struct{}), make(chan struct{})
	tr := &trap{closed: closed, released: released, close: sync.OnceFunc(func() { close(closed) })}
	tr.release = sync.OnceFunc(func() {
		tr.open()
		close(released)
	})
	t.heals = append(t.heals, func(context.Context) error { tr.release(); return nil })
	return tr
}

// open lets further messages pass. Those that the trap already holds wait for its release.
func (tr *trap) open() {
	for _, stop := range tr.stops {
		stop()
	}
}

// watch calls see for each message on the links, until the trap is released.
func (t *attempt) watch(tr *trap, links []string, see func(conn string, data []byte)) {
	for _, link := range links {
		from, to, _ := plan.Ends(link)
		tr.stops = append(tr.stops, t.target.tap(from, to, see))
	}
}

// intercept is watch with the key of a write whose value is in the message, or "".
func (t *attempt) intercept(tr *trap, links []string, see func(conn, key string)) {
	t.watch(tr, links, func(conn string, data []byte) { see(conn, t.workload.keyIn(data)) })
}

// setTrap sets a trap that only its caller closes.
func (t *attempt) setTrap(links []string) *trap {
	tr := t.newTrap()
	t.intercept(tr, links, func(conn, key string) {
		if tr.isClosed() {
			tr.hold(conn, key)
		}
	})
	return tr
}

// trapAfterWrite sets a trap on the responses that closes when a request contains a write's value.
// It watches the requests only once the trap is set, so that no response can pass in between.
func (t *attempt) trapAfterWrite(requests, responses []string) *trap {
	tr := t.setTrap(responses)
	t.intercept(tr, requests, func(_, key string) {
		if key != "" {
			tr.close()
		}
	})
	return tr
}

// trapFromWrite sets a trap that closes at the first message with a write's value, and holds it.
func (t *attempt) trapFromWrite(links []string) *trap {
	tr := t.newTrap()
	t.intercept(tr, links, func(conn, key string) {
		if key != "" {
			tr.close()
		}
		if tr.isClosed() {
			tr.hold(conn, key)
		}
	})
	return tr
}

// trapWrites sets a trap that holds the messages with a write's value even before it is closed.
func (t *attempt) trapWrites(links []string) *trap {
	tr := t.newTrap()
	t.intercept(tr, links, func(conn, key string) {
		if key != "" || tr.isClosed() {
			tr.hold(conn, key)
		}
	})
	return tr
}

// trapCommits sets a trap for writes that must complete without their sender. In a transaction, only
// the last message does that. So it holds one connection at the first message after a write's value,
// the next at the value, and the third at the second message after it. A further value is always held.
func (t *attempt) trapCommits(links []string) *trap {
	type write struct {
		message []byte // the one with the value
		passes  int    // the messages that may still pass
	}
	var mu sync.Mutex
	writes := make(map[string]*write) // by connection
	// inspect returns the key of the unacknowledged write that a message belongs to.
	inspect := func(conn string, data []byte) (key string, holds bool) {
		mu.Lock()
		defer mu.Unlock()
		w := writes[conn]
		key = t.workload.keyIn(data)
		switch {
		case key != "" && w != nil:
			return key, true
		case key != "":
			w = &write{slices.Clone(data), []int{1, 0, 2}[len(writes)%3]}
			writes[conn] = w
		case w == nil:
			return "", false
		default:
			key = t.workload.keyIn(w.message)
		}
		w.passes--
		return key, key != "" && w.passes < 0
	}
	tr := t.newTrap()
	t.watch(tr, links, func(conn string, data []byte) {
		if key, holds := inspect(conn, data); holds || tr.isClosed() {
			tr.hold(conn, key)
		}
	})
	return tr
}

func (tr *trap) isClosed() bool {
	select {
	case <-tr.closed:
		return true
	default:
		return false
	}
}

// hold records a message, and blocks until the trap is released.
func (tr *trap) hold(conn, key string) {
	tr.mu.Lock()
	tr.held = append(tr.held, conn)
	if key != "" {
		tr.writes = append(tr.writes, conn)
		tr.keys = append(tr.keys, key)
	}
	tr.mu.Unlock()
	<-tr.released
}

// caught returns the connections that hold a write, and the keys of these writes. If no value was
// recognized, it returns all connections that hold a message, and no key.
func (tr *trap) caught() (conns, keys []string) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	if len(tr.writes) > 0 {
		return slices.Clone(tr.writes), slices.Clone(tr.keys)
	}
	return slices.Clone(tr.held), nil
}

func (tr *trap) holdsAny() bool {
	conns, _ := tr.caught()
	return len(conns) > 0
}

func (tr *trap) holdsWrite() bool {
	_, keys := tr.caught()
	return len(keys) > 0
}

// closeWithin waits up to limit for a write to close the trap, and then closes it anyway.
func (tr *trap) closeWithin(ctx context.Context, limit time.Duration) {
	select {
	case <-tr.closed:
	case <-ctx.Done():
	case <-time.After(limit):
	}
	tr.close()
}

// stepDelay is added to each of a replica's messages during [attempt.stagger].
const stepDelay = 20 * time.Millisecond

// stagger keeps one write per key in flight at a replica. A request can take several steps,
// such as lock, read, write and unlock, and a relay need not understand which one it sees.
// So a delay on the links in requests makes all steps equally long, and each key starts one step
// after the previous one. At any later instant, the keys are at different steps.
func (t *attempt) stagger(ctx context.Context, r Replica, keys, requests []string) (writers *stream, undelay nemesis.Heal, err error) {
	undelay = func(context.Context) error { return nil }
	if t.may(plan.Slow) {
		slow := plan.Fault{Kind: plan.Slow, Targets: requests, Delay: plan.Duration(min(stepDelay, t.ttl/50))}
		if undelay, err = t.inject(ctx, slow); err != nil {
			return nil, nil, err
		}
	}
	writers = t.stream(ctx, t.workload.write, nil, nil, 0)
	for _, key := range keys {
		writers.add(key, r)
		nemesis.Sleep(ctx, min(stepDelay, t.ttl/50))
	}
	return writers, undelay, nil
}

// recognitionTime is how long a trap waits for a message with a write's value. Such a message
// never comes for a counter, or if the service encrypts or encodes its data.
func (t *attempt) recognitionTime() time.Duration {
	if t.cfg.Model == history.ModelCounter {
		return time.Duration(t.aimer.rng.Int64N(int64(4 * stepDelay)))
	}
	return t.ttl / 4
}
