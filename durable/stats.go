package durable

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"example.com/tenure/internal/exposition"
)

// An operation is a kind of backend call.
type operation int

const (
	opHead operation = iota
	opSwap
	opPut
	opGet
	opList
	opDelete
)

var operationNames = [...]string{opHead: "head", opSwap: "swap", opPut: "put", opGet: "get", opList: "list", opDelete: "delete"}

// stats are the measurements of one Store.
type stats struct {
	operations [len(operationNames)]operationStats

	queued, backlog                 atomic.Int64 // records, in all open logs
	broken                          atomic.Uint64
	checkpoints, checkpointFailures atomic.Uint64
	lastCheckpointFailure           atomic.Pointer[failure]
	historyWritten                  atomic.Uint64               // bytes
	lastSweep                       atomic.Pointer[sweepRecord] // nil until this Store has read or written one
	rollbacks                       atomic.Uint64
	lastRollback                    atomic.Pointer[failure]
}

type operationStats struct {
	latency exposition.Histogram
	errors  atomic.Uint64
	outage  atomic.Pointer[failure] // nil after a success
}

// A failure is the last error of an unbroken series.
type failure struct {
	err         error
	first, last time.Time
}

// observe records one attempt. ctx is the caller's, without the attempt's deadline.
func (o *operationStats) observe(ctx context.Context, start time.Time, err error) {
	o.latency.Observe(time.Since(start))
	if !isResult(err) {
		o.fail(ctx, err)
	} else if o.outage.Load() != nil {
		o.outage.Store(nil)
	}
}

func (o *operationStats) fail(ctx context.Context, err error) {
	if errors.Is(ctx.Err(), context.Canceled) {
		return // the caller left
	}
	o.errors.Add(1)
	now := time.Now()
	first := now
	if f := o.outage.Load(); f != nil && now.Sub(f.last) < retryWindow {
		first = f.first
	}
	o.outage.Store(&failure{err, first, now})
}

// failingSince returns the start of the outage if that is before t, and otherwise t.
func (o *operationStats) failingSince(t time.Time) time.Time {
	if f := o.outage.Load(); f != nil && f.first.Before(t) {
		return f.first
	}
	return t
}

func (s *stats) countCheckpoint(key string, err error) {
	if err == nil {
		s.checkpoints.Add(1)
	} else if !errors.Is(err, ErrSealed) {
		s.checkpointFailures.Add(1)
		s.lastCheckpointFailure.Store(&failure{err: opError("checkpoint", key, err), last: time.Now()})
	}
}
