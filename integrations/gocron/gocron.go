// Package gocron lets the schedulers of github.com/go-co-op/gocron/v2 in several
// processes run each job once. Either a [Locker] locks each run of a job, so that
// the runs are spread over the processes, or an [Elector] elects one process that
// runs them all.
package gocron

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/go-co-op/gocron/v2"

	"example.com/tenure"
	"example.com/tenure/internal/lockuse"
	"example.com/tenure/lock"
)

// A Locker is for gocron.WithDistributedLocker.
type Locker struct {
	locks   *lock.Locks
	atLeast time.Duration
}

var _ gocron.Locker = (*Locker)(nil)

// NewLocker returns a locker. A job stays locked for atLeast from the start of a
// run, so that a late scheduler does not run it again. Choose less than the job's
// period, and more than the sum of the clock skew, the locker's wait of 5 s for the
// cluster, and the longest time in the queue of gocron.LimitModeWait. Schedulers
// lock a job by its name: give each one with gocron.WithName. A gocron.DurationJob
// also needs [Aligned].
func NewLocker(locks *lock.Locks, atLeast time.Duration) *Locker {
	return &Locker{locks, atLeast}
}

// Aligned schedules a gocron.DurationJob with the given period at the same
// wall-clock times in every process. Without it each scheduler counts from its own
// start, so the runs never contend for the lock and every process runs the job.
func Aligned(period time.Duration) gocron.JobOption {
	return gocron.WithStartAt(gocron.WithStartDateTimePast(time.Now().Truncate(period)))
}

// patience is for how long a run waits for a store that does not answer. Then it
// is left out.
const patience = 5 * time.Second

// Lock locks a job, or returns an error if another scheduler runs it or just did.
func (l *Locker) Lock(ctx context.Context, key string) (gocron.Lock, error) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	_, unlock, err := l.locks.TryLock(ctx, key, lock.AtLeast(l.atLeast))
	if err != nil {
		return nil, err
	}
	return unlocker(unlock), nil
}

type unlocker func()

// Unlock implements gocron.Lock.
func (u unlocker) Unlock(context.Context) error {
	u()
	return nil
}

// An Elector is for gocron.WithDistributedElector.
type Elector struct {
	end   context.CancelFunc
	done  chan struct{}
	ready context.Context // done once the first attempt has a result or has timed out

	mu      sync.Mutex
	leading context.Context // nil while another process leads
	err     error           // why the campaign stopped
}

var _ gocron.Elector = (*Elector)(nil)

var errNotLeader = errors.New("this scheduler is not the leader")

// NewElector starts to campaign for the key, until Close.
func NewElector(locks *lock.Locks, key string) *Elector {
	ctx, end := context.WithCancel(context.Background())
	ready, markReady := context.WithTimeout(ctx, patience)
	e := &Elector{end: end, done: make(chan struct{}), ready: ready}
	go func() {
		defer close(e.done)
		defer markReady()
		err := e.campaign(ctx, locks, key, markReady)
		e.mu.Lock()
		defer e.mu.Unlock()
		e.err = fmt.Errorf("the election for %q has stopped: %w", key, err)
	}()
	return e
}

// campaign first tries the key without queueing, to learn whether another process leads.
func (e *Elector) campaign(ctx context.Context, locks *lock.Locks, key string, markReady func()) error {
	lead := func(leading context.Context) error {
		e.set(leading)
		markReady()
		<-leading.Done()
		return leading.Err()
	}
	switch leading, resign, err := locks.TryLock(lockuse.WithLeadership(ctx), key); {
	case err == nil:
		_ = lead(leading) // returns when the leadership is over
		resign()
	case errors.Is(err, tenure.ErrHeld):
		markReady()
	}
	return locks.Campaign(ctx, key, lead) // reports any lasting error of TryLock again
}

func (e *Elector) set(leading context.Context) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.leading = leading
}

// IsLeader returns nil if this process leads at this instant. It sends nothing.
// Just after [NewElector] it waits up to 5 s for the result of the first attempt. If
// the election has stopped, for example on an invalid key, the error says why.
func (e *Elector) IsLeader(ctx context.Context) error {
	select {
	case <-e.ready.Done():
	case <-ctx.Done():
	}
	e.mu.Lock()
	leading, stopped := e.leading, e.err
	e.mu.Unlock()
	err := errNotLeader
	if leading != nil {
		_, err = lock.Held(leading)
	}
	if stopped != nil {
		return fmt.Errorf("%w: %w", cmp.Or(err, errNotLeader), stopped)
	}
	return err
}

// Close gives the leadership up. Close it before the holder.
func (e *Elector) Close() {
	e.end()
	<-e.done
}
