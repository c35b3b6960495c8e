package fleet

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/nemesis"
)

const (
	clientsEach = 2    // for each replica: one that hangs holds up only its own clients
	listsOneIn  = 12   // requests is a list
	mostTwice   = 1000 // values of a list are told that are there more than once
)

// load lets clients write and read until ctx ends. What is under way then has
// an unknown outcome.
func (q *requests) load(ctx context.Context, seed uint64) {
	var clients sync.WaitGroup
	n := clientsEach * len(q.fleet.replicas)
	pause := time.Duration(n) * time.Second / time.Duration(q.cfg.Rate)
	for i := range n {
		rng := rand.New(rand.NewPCG(seed, uint64(i)))
		clients.Go(func() { q.client(ctx, fmt.Sprintf("c%d", i+1), q.fleet.replicas[i%len(q.fleet.replicas)], rng, pause) })
	}
	clients.Wait()
}

// client asks one replica again and again.
func (q *requests) client(ctx context.Context, name string, r Replica, rng *rand.Rand, pause time.Duration) {
	for nemesis.Sleep(ctx, pause/2+time.Duration(rng.Int64N(int64(pause)))) {
		key := q.cfg.Keys[rng.IntN(len(q.cfg.Keys))]
		if q.lists && rng.IntN(listsOneIn) == 0 {
			_, _ = q.list(ctx, name, r, key) // the history has it
		} else {
			_, _ = q.put(ctx, name, r, key)
		}
	}
}

// put writes a new value through a replica.
func (q *requests) put(ctx context.Context, client string, r Replica, key string) (Ack, error) {
	return q.putValue(ctx, client, r, key, q.values.next(key))
}

func (q *requests) putValue(ctx context.Context, client string, r Replica, key string, value uint64) (Ack, error) {
	ctx, cancel := q.fleet.requestContext(ctx, r)
	defer cancel()
	if !q.fleet.admits(r) {
		return Ack{}, errNotReady
	}
	e := history.Event{F: history.Put, ID: q.rec.id(), Client: client, Node: r.Name, Key: key, Value: value}
	q.invoke(e)
	if q.cfg.Model != history.ModelCounter { // whose writes need not carry their value
		forget := q.values.track(key, value)
		defer func() {
			if ctx.Err() == nil {
				forget()
			} else { // the replica may still be working on it
				time.AfterFunc(q.cfg.Timeout, forget)
			}
		}()
	}
	ack, err := q.cfg.Adapter.Write(ctx, r, key, e.Value)
	if err == nil && q.cfg.Model == history.ModelLater {
		q.scheduled.acknowledge(key, value, q.rec.now())
	}
	q.complete(e, ack, err)
	return ack, err
}

// list reads all values of a key through a replica.
func (q *requests) list(ctx context.Context, client string, r Replica, key string) (Values, error) {
	ctx, cancel := q.fleet.requestContext(ctx, r)
	defer cancel()
	if !q.fleet.admits(r) {
		return Values{}, errNotReady
	}
	e := history.Event{F: history.List, ID: q.rec.id(), Client: client, Node: r.Name, Key: key}
	q.invoke(e)
	found, err := q.cfg.Adapter.Read(ctx, r, key)
	if single := q.cfg.Model == history.ModelRegister || q.cfg.Model == history.ModelCounter; single && slices.Equal(found.Values, []uint64{0}) {
		found.Values = nil // as before the first write
	}
	if err == nil {
		e.Values, e.Twice = history.SetOf(found.Values...), twice(found.Values)
	}
	if err == nil && q.cfg.Model == history.ModelLater {
		q.scheduled.read(key, e.Values)
	}
	q.complete(e, found.Ack, err)
	return found, err
}

func (q *requests) invoke(e history.Event) {
	e.Kind = history.Invoke
	q.rec.write(e)
}

func (q *requests) complete(e history.Event, ack Ack, err error) {
	e.Value = 0
	switch {
	case err == nil:
		e.Kind, e.Epoch, e.Owner = history.OK, ack.Epoch, ack.Owner
	case errors.Is(err, ErrRefused), errors.Is(err, errors.ErrUnsupported):
		e.Kind, e.Err, e.Msg = history.Fail, "refused", err.Error()
	default:
		e.Kind, e.Err, e.Msg = history.Info, history.Unavailable, err.Error()
	}
	if err != nil && !errors.Is(err, context.Canceled) && !errors.Is(err, context.DeadlineExceeded) {
		q.rec.lastFailure.Store(&e)
	}
	q.rec.write(e)
}

// twice returns the values that are there more than once.
func twice(values []uint64) history.Set {
	seen := make(map[uint64]bool, len(values))
	var again []uint64
	for _, v := range values {
		if seen[v] && len(again) < mostTwice {
			again = append(again, v)
		}
		seen[v] = true
	}
	return history.SetOf(again...)
}

// queue sends a replica a request for each key, or for many, and does not wait
// for the answers. Every second request is a read, which no rejected write of its key precedes.
func (q *requests) queue(r Replica) {
	for i, at := range rand.Perm(len(q.cfg.Keys)) {
		if i == mostQueue {
			return
		}
		if q.lists && i%2 == 1 {
			q.fleet.asking.Go(func() { _, _ = q.list(context.Background(), "waiting", r, q.cfg.Keys[at]) })
			continue
		}
		q.fleet.asking.Go(func() { _, _ = q.put(context.Background(), "waiting", r, q.cfg.Keys[at]) })
	}
}

// probe sends a replica one request, which must succeed within a short time.
func (q *requests) probe(r Replica) (Ack, error) {
	ctx, cancel := context.WithTimeout(context.Background(), silence)
	defer cancel()
	if !q.lists {
		return q.put(ctx, "probe", r, q.cfg.Keys[0])
	}
	found, err := q.list(ctx, "probe", r, q.cfg.Keys[0])
	return found.Ack, err
}

func (q *requests) responds(r Replica) bool {
	_, err := q.probe(r)
	return err == nil
}
