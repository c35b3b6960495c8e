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

	mu     sync.Mutex
	held   []string // the connections with a held message
	writes []string // those whose held message contains a write's value
}

// setTrap sets a trap on the links in hold. It closes as soon as a message on a link in watch
// contains the value of a write in flight.
func (t *attempt) setTrap(hold, watch []string) *trap {
	closed, released := make(chan struct{}), make(chan struct{})
	tr := &trap{closed: closed, close: sync.OnceFunc(func() { close(closed) })}
	var stops []func()
	intercept := func(links []string, see func(conn string, data []byte)) {
		for _, link := range links {
			from, to, _ := plan.Ends(link)
			stops = append(stops, t.relays.Intercept(from, to, see))
		}
	}
	intercept(watch, func(_ string, data []byte) {
		if t.values.appearIn(data) {
			tr.close()
		}
	})
	intercept(hold, func(conn string, data []byte) {
		select {
		case <-closed:
			tr.note(conn, t.values.appearIn(data))
			<-released
		default:
		}
	})
	tr.release = sync.OnceFunc(func() {
		for _, stop := range stops {
			stop()
		}
		close(released)
	})
	t.heals = append(t.heals, func(context.Context) error { tr.release(); return nil })
	return tr
}

func (tr *trap) note(conn string, isWrite bool) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.held = append(tr.held, conn)
	if isWrite {
		tr.writes = append(tr.writes, conn)
	}
}

// caught returns the connections that hold a write. If no value was recognized, it returns
// all that hold a message, and certain is false.
func (tr *trap) caught() (conns []string, certain bool) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	if len(tr.writes) > 0 {
		return slices.Clone(tr.writes), true
	}
	return slices.Clone(tr.held), false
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

// stepDelay is added to each of the victim's messages during [attempt.stagger].
const stepDelay = 20 * time.Millisecond

// stagger keeps one write per key in flight at the victim. A request can take several steps,
// such as lock, read, write and unlock, and a relay need not understand which one it sees.
// So a delay makes all steps equally long, and each key starts one step after the previous
// one. At any later instant, the keys are at different steps.
func (t *attempt) stagger(ctx context.Context, servers []string) (writers *stream, undelay nemesis.Heal, err error) {
	undelay = func(context.Context) error { return nil }
	if t.may(plan.Slow) {
		slow := plan.Fault{Kind: plan.Slow, Targets: links([]string{t.victim.Name}, servers), Delay: plan.Duration(min(stepDelay, t.ttl/50))}
		if undelay, err = t.inject(ctx, slow); err != nil {
			return nil, nil, err
		}
	}
	writers = t.stream(ctx, t.write, nil, nil, 0)
	for _, key := range t.keys {
		writers.add(key, t.victim)
		nemesis.Sleep(ctx, min(stepDelay, t.ttl/50))
	}
	return writers, undelay, nil
}

// recognitionTime is how long a trap waits for a message with a write's value. Such a message
// never comes for a counter, or if the service encrypts or encodes its data.
func (t *attempt) recognitionTime() time.Duration {
	if t.cfg.Model == history.ModelCounter {
		return time.Duration(t.rng.Int64N(int64(4 * stepDelay)))
	}
	return t.ttl / 4
}
