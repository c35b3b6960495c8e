package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"example.com/tenure/client"

	"example.com/tenure"
	"example.com/tenure/fsm"
	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
	"example.com/tenure/node"
	"github.com/hashicorp/raft"
)

// An Observer records linearizable reads and local lookups of a plan's keys while the replicas
// use them. It is not safe for concurrent use.
type Observer struct {
	Plan    *plan.Plan
	Journal Journal
	Rand    *rand.Rand
}

// pause waits for a random time below most, and returns false if ctx is cancelled.
func (o *Observer) pause(ctx context.Context, most time.Duration) bool {
	return nemesis.Sleep(ctx, time.Duration(o.Rand.Int64N(int64(most))))
}

const (
	readWithin = time.Second            // the timeout of a read
	readEvery  = 200 * time.Millisecond // the longest pause between reads
)

// Read makes linearizable reads at random intervals until ctx is cancelled. name identifies the
// client in the history. A client with only one node's address can test a deposed leader that
// still believes that it leads.
func (o *Observer) Read(ctx context.Context, name string, c *client.Client) {
	for o.pause(ctx, readEvery) {
		o.readOnce(ctx, name, c)
	}
}

func (o *Observer) readOnce(ctx context.Context, name string, c *client.Client) {
	id, key := o.Journal.NextID(), o.Plan.AnyKey(o.Rand.IntN)
	o.Journal.Record(history.Event{Kind: history.Invoke, F: history.Get, Client: name, ID: id, Key: key})
	ctx, cancel := context.WithTimeout(ctx, readWithin)
	defer cancel()
	v, err := c.Get(ctx, key)
	e := history.Event{Kind: history.OK, ID: id, Client: name}
	switch r := v.Record; {
	case errors.Is(err, tenure.ErrUnavailable):
		e.Kind, e.Err = history.Info, history.Unavailable
	case err != nil:
		e.Kind, e.Err, e.Msg = history.Fail, history.Invalid, err.Error()
	default:
		e.Owner, e.Epoch, e.Held, e.Forgotten, e.Expired = r.Owner, r.Epoch, r.Held, r.ForgottenAtEpoch, v.Expired
	}
	o.Journal.Record(e)
}

// LookUp makes local lookups at random intervals below most, until ctx is cancelled. pick
// selects the node for each, and returns nil if none is available.
func (o *Observer) LookUp(ctx context.Context, most time.Duration, pick func() (name string, n *node.Node)) {
	if !o.Plan.Logged() {
		return
	}
	for o.pause(ctx, most) {
		name, n := pick()
		if n == nil {
			continue
		}
		id, key := o.Journal.NextID(), o.Plan.AnyKey(o.Rand.IntN)
		o.Journal.Record(history.Event{Kind: history.Invoke, F: history.Owner, Node: name, ID: id, Key: key})
		at := n.Owner(key)
		o.Journal.Record(history.Event{Kind: history.OK, ID: id, Owner: at.Owner, Epoch: at.Epoch, Held: at.Held, Expired: at.Expired, Age: at.Age})
	}
}

// Quiet is how long a watch must be silent before an applied change that it has not delivered
// counts as missing.
const Quiet = time.Second

var eventNames = map[tenure.EventKind]string{
	tenure.EventGranted: history.Granted, tenure.EventReleased: history.Released,
	tenure.EventForgotten: history.Forgotten, tenure.EventMissed: history.Missed,
}

// Watch records the events of a watch of all keys. run is the number of the node's incarnation.
// It returns when the node stops, or when ctx is cancelled and no more events arrive. It returns
// an error if the node has already stopped.
func Watch(ctx context.Context, j Journal, name string, run int, n *node.Node) error {
	if err := n.Err(); err != nil {
		return err
	}
	w, err := n.Watch(tenure.WatchOptions{})
	if err != nil {
		return err
	}
	defer w.Close()
	told := history.Event{Kind: history.Watch, Client: fmt.Sprintf("%s.%d", name, run), Node: name}
	bound := func(f string, index uint64) {
		e := told
		e.F, e.Index = f, index
		j.Record(e)
	}
	next := func(ctx context.Context) error {
		is, err := w.Next(ctx)
		if err == nil {
			e := told
			e.F, e.Index = eventNames[is.Kind], is.Index
			e.Key, e.Owner, e.Epoch = is.Record.Key, is.Record.Owner, is.Record.Epoch
			j.Record(e)
		}
		return err
	}
	bound(history.Began, n.Status().AppliedIndex)
	for next(ctx) == nil {
	}
	for {
		applied := n.Status().AppliedIndex
		quiet, cancel := context.WithTimeout(context.WithoutCancel(ctx), Quiet)
		err := next(quiet)
		cancel()
		switch {
		case errors.Is(err, context.DeadlineExceeded):
			bound(history.Stood, applied)
			return nil
		case err != nil:
			return nil // the node has stopped
		}
	}
}

// LogEvents converts the commands of a committed entry to history events, including the base
// epoch from the cluster's settings.
func LogEvents(entry *raft.Log, stored time.Duration) ([]history.Event, error) {
	commands, err := fsm.DecodeEntry(entry.Data)
	if err != nil {
		return nil, fmt.Errorf("entry %d: %w", entry.Index, err)
	}
	events := make([]history.Event, len(commands))
	for i, c := range commands {
		events[i] = history.Event{
			Kind: history.Log, Stored: stored, F: c.Kind.String(), Index: entry.Index, Term: entry.Term, Pos: i,
			Key: c.Key, Owner: c.Owner, Epoch: max(c.Epoch, c.Settings.EpochBase), Req: c.RequestID, TTL: c.TTL, Number: c.Number.Serial,
			SeenEpoch: c.Evidence.Epoch, SeenIndex: c.Evidence.GrantIndex, Floor: floorAfter(c.Settings),
		}
	}
	return events, nil
}

// floorAfter returns the state in which a cluster command puts the forgotten floor.
func floorAfter(s fsm.Settings) string {
	switch {
	case s.ResumeFloor:
		return history.FloorMoving
	case s.StopFloor, s.ClusterID != "" && s.Version >= 2:
		return history.FloorStopped
	}
	return ""
}
