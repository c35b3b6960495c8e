package workload

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"example.com/tenure"
	"example.com/tenure/holder"
	"example.com/tenure/jepsen-lite/history"
)

// A contender competes for one key. It acquires the key with or without waiting, recovers the
// durable copy, writes to it for a while, and releases the key.
type contender struct {
	*Process
	key string
	rng *rand.Rand
	// forgot is set after the first forget, which makes further ones optional.
	forgot bool
}

const (
	mostPause = 60 * time.Millisecond // between two writes
	mostWork  = 150                   // writes and reads of a tenure
)

// contend makes the process contend for the keys of a workload.
func (p *Process) contend(workload string) {
	for _, key := range p.cfg.Plan.KeysOf(workload) {
		c := &contender{Process: p, key: key, rng: p.rng(key)}
		p.work.Go(c.run)
	}
}

// between returns a random duration in [low, high).
func between(rng *rand.Rand, low, high time.Duration) time.Duration {
	return low + time.Duration(rng.Int64N(int64(high-low)))
}

func (c *contender) run() {
	for c.sleep(between(c.rng, 5*time.Millisecond, 80*time.Millisecond)) {
		lease, err := c.acquire()
		if err != nil {
			continue
		}
		c.serve(&tenant{c.Process, lease, copies{c.Process, c.Process.rng("steps of " + c.key)}})
	}
}

func (c *contender) acquire() (*holder.Lease, error) {
	ctx, cancel := context.WithTimeout(c.ctx, between(c.rng, 100*time.Millisecond, 3*c.ttl()))
	defer cancel()
	if c.rng.IntN(2) == 0 {
		return c.holder.AcquireWait(ctx, c.key)
	}
	return c.holder.Acquire(ctx, c.key)
}

// serve reads and writes until the lease is lost or released.
func (c *contender) serve(t *tenant) {
	err := t.recover()
	for n := c.rng.IntN(mostWork); n > 0 && err == nil; n-- {
		if c.rng.IntN(8) == 0 {
			err = t.read()
		} else {
			err = t.write()
		}
		if resumable(err) {
			err = nil
		}
		if !c.sleep(between(c.rng, mostPause/30, mostPause)) {
			return
		}
	}
	c.giveUp(t)
}

// resumable reports whether a later renewal may open the gate again.
func resumable(err error) bool {
	var fenced *tenure.FencedError
	return errors.As(err, &fenced) && fenced.Reason == tenure.LeaseExpiredLocally
}

// mostForgotten limits the writes that run concurrently with a forget.
const mostForgotten = 100

// giveUp releases a lease. Sometimes it forgets the key's copies before or with the release.
func (c *contender) giveUp(t *tenant) {
	ctx, cancel := context.WithTimeout(c.ctx, 2*c.ttl())
	defer cancel()
	release := t.lease.Release
	choice := c.rng.IntN(8)
	if !c.forgot {
		choice = 1
	}
	switch choice {
	case 0:
		release = t.lease.ReleaseForgotten
	case 1:
		c.forget(ctx, t)
	case 2:
		c.forgetWhileWriting(ctx, t)
	}
	if err := release(ctx); err != nil {
		c.note(c.key, err)
	}
	select {
	case <-t.lease.Done():
	case <-c.ctx.Done():
	}
}

// forget forgets the key's copies, with retries.
func (c *contender) forget(ctx context.Context, t *tenant) {
	for {
		_, err := t.lease.Forget(ctx)
		c.forgot = c.forgot || err == nil
		if err == nil || ctx.Err() != nil || errors.Is(err, tenure.ErrFenced) || errors.Is(err, tenure.ErrLost) || errors.Is(err, tenure.ErrStopped) {
			return
		}
	}
}

// forgetWhileWriting forgets the key's copies while another goroutine writes. No write may be
// acknowledged once the forget has been sent.
func (c *contender) forgetWhileWriting(ctx context.Context, t *tenant) {
	var writing sync.WaitGroup
	writing.Go(func() {
		for n := 0; n < mostForgotten && t.write() == nil; n++ {
		}
	})
	c.sleep(between(c.rng, 0, mostPause))
	c.forget(ctx, t)
	writing.Wait()
}

// A tenant reads and writes a key's durable copy during one tenure, and records each operation.
type tenant struct {
	*Process
	lease *holder.Lease
	layer copies
}

// recover takes over the data of earlier tenures.
func (t *tenant) recover() error {
	op := t.begin(history.Event{F: history.Recover, Forgotten: t.lease.ForgottenAtEpoch()}, t.lease)
	from, values, err := t.layer.succeed(t.lease)
	if err != nil {
		op.unknown(err)
		return err
	}
	op.end(history.Event{Kind: history.OK, Copy: from, Values: values})
	return nil
}

// write writes one value through the gate and acknowledges it.
func (t *tenant) write() error {
	value := t.cfg.Copies(Command{F: Next, Key: t.lease.Key()}).Value
	var op operation
	var second glance
	var sealed uint64
	first := t.glance()
	err := t.lease.Do(t.ctx, func(context.Context) error {
		t.gate(t.lease, 1, value, first)
		op = t.begin(history.Event{F: history.Write, Value: value}, t.lease)
		var err error
		if sealed, err = t.layer.put(t.lease, value); err != nil {
			return err
		}
		second = t.glance()
		return nil
	})
	switch {
	case op.id == 0:
		return err // the first gate was closed: nothing was done
	case err == nil:
		t.gate(t.lease, 2, value, second)
		if !t.cfg.Pass(BeforeAck) {
			return errDead
		}
		t.record(history.Event{Kind: history.Ack, Key: t.lease.Key(), Owner: t.lease.Owner(), Epoch: t.lease.Epoch(), Value: value})
		op.end(history.Event{Kind: history.OK, Sealed: sealed})
	case errors.Is(err, tenure.ErrFenced):
		op.end(history.Event{Kind: history.Info, Err: history.Fenced, N: 2, Sealed: sealed})
	default:
		op.unknown(err)
	}
	return err
}

// read reads the tenure's own copy.
func (t *tenant) read() error {
	first := t.glance()
	return t.lease.Do(t.ctx, func(context.Context) error {
		t.gate(t.lease, 0, 0, first)
		op := t.begin(history.Event{F: history.Read}, t.lease)
		values, err := t.layer.read(t.lease)
		if err != nil {
			op.unknown(err)
			return err
		}
		op.end(history.Event{Kind: history.OK, Copy: t.lease.Epoch(), Values: values})
		return nil
	})
}

// A glance is a reading of both clocks just before a gate check. The check happens at that time
// or later, so the history never overstates how long a gate was open.
type glance struct{ at, reading time.Duration }

func (p *Process) glance() glance { return glance{p.cfg.Journal.Now(), p.cfg.Clock.Now()} }

// gate records that a gate check has passed, with the times read before it.
func (p *Process) gate(l *holder.Lease, n int, value uint64, before glance) {
	p.record(history.Event{
		T: before.at, Kind: history.Gate, Key: l.Key(), Owner: l.Owner(), Epoch: l.Epoch(), N: n, Value: value, Reading: before.reading,
	})
}
