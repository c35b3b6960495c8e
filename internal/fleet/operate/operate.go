// Package operate inspects, moves, reopens and deletes one tenant from outside its fleet.
// It needs only the lease cluster: requests and replies are one-off keys.
package operate

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/keys"
	"example.com/tenure/internal/fleet/keyspace"
	"example.com/tenure/internal/fleet/load"
	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/fleet/task"
)

// A Cluster is the part of a lease cluster that an operator needs.
type Cluster interface {
	tenure.Store
	keyspace.Lister
}

// A Tenant is the subject of an operation.
type Tenant struct {
	Cluster Cluster
	Fleet   state.Status // as read just before
	Name    string
}

// Requested is the reason of a move that an operator has asked for.
const Requested = "requested"

const (
	pollEvery = 100 * time.Millisecond
	// orderTTL is short, so that the order of an operator who has left soon disappears.
	orderTTL = time.Second
)

func (t Tenant) keys() keys.Fleet { return keys.Fleet(t.Fleet.Fleet) }

// Move hands the tenant over to a replica, or to the least busy one if replica is "". It
// proposes the move as the planner would, so it also works with replicas of 0.2.0.
func (t Tenant) Move(ctx context.Context, replica string) error {
	if err := t.moveOnce(ctx, replica); err != nil || replica == "" {
		return err
	}
	// A move that was waiting for a long request may have taken the tenant elsewhere, which voids the proposal.
	if owner, _, err := t.holder(ctx); err == nil && owner.Replica != replica {
		return t.moveOnce(ctx, replica)
	}
	return nil
}

func (t Tenant) moveOnce(ctx context.Context, replica string) error {
	from, epoch, err := t.holder(ctx)
	if err != nil || from.Replica == replica {
		return err
	}
	to, err := t.target(from, replica)
	if err != nil {
		return err
	}
	// A proposal counts while its owner runs, so it is held in the target's name.
	return t.hold(ctx, to.Owner, t.keys().Plan(to.Owner, t.Name, Requested), func() (bool, error) {
		if ended, err := t.ended(ctx, epoch); ended || err != nil {
			return ended, err
		}
		bar, err := t.find(ctx, t.keys().Bar(to.Owner, t.Name))
		if bar.Record.Held {
			err = fmt.Errorf("replica %s has failed to warm or open tenant %q, which stays on %s", to.Replica, t.Name, from.Replica)
		}
		return false, err
	})
}

func (t Tenant) target(from state.Replica, name string) (state.Replica, error) {
	var able []state.Replica
	why := "it is not running"
	for _, r := range t.Fleet.Replicas {
		switch {
		case r.Owner == from.Owner || name != "" && r.Replica != name:
		case r.Problem() != "":
			why = "it is " + r.Problem()
		case r.Cordoned:
			why = "it is cordoned"
		case r.Leaving:
			why = "it is leaving"
		default:
			able = append(able, r)
		}
	}
	switch {
	case len(able) > 0:
		return slices.MinFunc(able, func(a, b state.Replica) int {
			return cmp.Or(cmp.Compare(load.LastMinute(a.Series).Requests, load.LastMinute(b.Series).Requests), cmp.Compare(a.Tenants, b.Tenants))
		}), nil
	case name == "":
		return state.Replica{}, fmt.Errorf("cannot move tenant %q: no other replica accepts tenants", t.Name)
	}
	return state.Replica{}, fmt.Errorf("cannot move tenant %q to replica %s: %s", t.Name, name, why)
}

// Reopen makes the tenant's owner close it and open it under a new epoch.
func (t Tenant) Reopen(ctx context.Context) error {
	owner, epoch, err := t.holder(ctx)
	if err != nil {
		return err
	}
	if !owner.Reports {
		return fmt.Errorf("cannot reopen tenant %q: replica %s uses Tenure 0.2.0 or earlier; move the tenant instead", t.Name, owner.Replica)
	}
	order := keys.Instruction{Verb: keys.Reopen, ID: strconv.FormatUint(epoch, 10), Tenant: t.Name}
	return t.hold(ctx, t.Fleet.Fleet, t.keys().Order(order), func() (bool, error) { return t.ended(ctx, epoch) })
}

// holder returns the running replica that holds the tenant.
func (t Tenant) holder(ctx context.Context) (state.Replica, uint64, error) {
	v, err := t.find(ctx, t.keys().Tenant(t.Name))
	if err != nil {
		return state.Replica{}, 0, err
	}
	for _, r := range t.Fleet.Replicas {
		if v.Record.Held && r.Owner == v.Record.Owner && !r.Dead {
			return r, v.Record.Epoch, nil
		}
	}
	return state.Replica{}, 0, fmt.Errorf("tenant %q is not open on any replica: it is %s", t.Name, t.phaseOf(v))
}

// ended reports whether the tenure with that epoch has a successor, or needs none.
func (t Tenant) ended(ctx context.Context, epoch uint64) (bool, error) {
	v, err := t.find(ctx, t.keys().Tenant(t.Name))
	return err == nil && (v.Record.Epoch != epoch || t.Fleet.OnDemand && (!v.Record.Held || v.Expired)), err
}

// find returns the zero View for a key without a record.
func (t Tenant) find(ctx context.Context, key string) (tenure.View, error) {
	page, err := t.Cluster.List(ctx, tenure.Listing{Prefix: key, Limit: 1})
	if err != nil || len(page.Views) == 0 || page.Views[0].Record.Key != key {
		return tenure.View{}, err
	}
	return page.Views[0], nil
}

// hold holds a one-off key until done returns true or an error.
func (t Tenant) hold(ctx context.Context, owner, key string, done func() (bool, error)) error {
	ask := tenure.Ask{Key: key, RequestID: rand.Text(), TTL: orderTTL, OneOff: true}
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), orderTTL)
		defer cancel()
		t.Cluster.Release(ctx, tenure.ReleaseRequest{Owner: owner, Endings: []tenure.Ending{{Key: key, RequestID: ask.RequestID}}}) // otherwise it expires
	}()
	for ; ctx.Err() == nil; task.Sleep(ctx, pollEvery) {
		switch err := t.Cluster.Acquire(ctx, tenure.AcquireRequest{Owner: owner, Asks: []tenure.Ask{ask}})[0].Err; {
		case errors.Is(err, tenure.ErrLost): // it was swept, and its request ID is spent
			ask.RequestID = rand.Text()
		case errors.Is(err, tenure.ErrUnavailable):
			continue
		case err != nil && !errors.Is(err, tenure.ErrHeld): // another operator may want the same
			return err
		}
		if finished, err := done(); finished || err != nil && !errors.Is(err, tenure.ErrUnavailable) {
			return err
		}
	}
	return &tenure.UnavailableError{Key: t.keys().Tenant(t.Name), MaybeApplied: true, Reason: "the replicas did not finish in time", Err: ctx.Err()}
}
