// Package clientgo lets k8s.io/client-go elect leaders without Kubernetes: it has
// the resource lock that leaderelection and controller-runtime take.
package clientgo

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/tools/leaderelection/resourcelock"

	"example.com/tenure"
	"example.com/tenure/holder"
)

// A Cluster is a node or a client of one.
type Cluster interface {
	tenure.Store
	Get(ctx context.Context, key string) (tenure.View, error)
}

// A Lock is a key as a resource lock. The elector renews it, so its LeaseDuration is
// the key's TTL: no other elector leads before that has passed since the last
// renewal was sent. The elector's durations must pass [ValidateTiming], as the
// defaults do.
type Lock struct {
	cluster  Cluster
	key      string
	identity string
	owner    string // the identity and a random incarnation
	clock    tenure.Clock

	mu    sync.Mutex
	id    string // request id of the present or next tenure
	epoch uint64 // of the tenure, 0 if there is none

	// expiry and ttl describe the last grant that was reported to the elector.
	expiry, ttl time.Duration
	failing     bool // the last acquire or renewal failed without being cancelled

	seenEpoch   uint64 // the last epoch that Get saw
	transitions int    // how often seenEpoch has changed
}

const incarnationBytes = 16

var _ resourcelock.Interface = (*Lock)(nil)

// New returns a lock of the key for one elector. The identity names it to others;
// it has at most 200 bytes.
func New(cluster Cluster, key, identity string) *Lock {
	return &Lock{cluster: cluster, key: key, identity: identity, owner: identity + "/" + rand.Text()[:incarnationBytes], clock: holder.BootClock(), id: rand.Text()}
}

// Get returns the leader's identity, which is empty after a release or expiry. A key
// that never had a leader is not found. LeaderTransitions counts the changes that
// this Lock has observed.
func (l *Lock) Get(ctx context.Context) (*resourcelock.LeaderElectionRecord, []byte, error) {
	l.mu.Lock()
	timeout := l.untilFence(longestCall)
	l.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	v, err := l.cluster.Get(ctx, l.key)
	if err != nil {
		return nil, nil, err
	}
	if v.Record.Owner == "" {
		return nil, nil, apierrors.NewNotFound(schema.GroupResource{Group: "tenure", Resource: "keys"}, l.key)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.seenEpoch != 0 && v.Record.Epoch > l.seenEpoch {
		l.transitions++
	}
	l.seenEpoch = max(l.seenEpoch, v.Record.Epoch)
	record := &resourcelock.LeaderElectionRecord{LeaseDurationSeconds: int(v.TTL / time.Second), LeaderTransitions: l.transitions}
	if v.Record.Held && !v.Expired {
		record.HolderIdentity = l.identityOf(v.Record)
	}
	return record, fmt.Appendf(nil, "%s %d %d", v.Record.Owner, v.Record.Epoch, v.Index), nil
}

// identityOf returns the identity of a tenure's owner. Another tenure under this
// elector's identity keeps its suffix, or the elector would take it for its own.
func (l *Lock) identityOf(r tenure.Record) string {
	if r.Owner == l.owner && r.Epoch == l.epoch {
		return l.identity
	}
	slash := strings.LastIndexByte(r.Owner, '/')
	if slash > 0 && len(r.Owner[slash+1:]) == incarnationBytes && r.Owner[:slash] != l.identity {
		return r.Owner[:slash]
	}
	return r.Owner
}

// mayBeLeading reports whether the elector may still be acting on its last grant.
// It allows 10% of the TTL for the elector's timers to fire late.
func (l *Lock) mayBeLeading() bool { return l.clock.Now() < l.expiry+l.ttl/10 }

// untilFence shortens a timeout so that it passes at 90% of the leader's TTL. The
// elector cancels the leader's context only after its call has returned.
func (l *Lock) untilFence(timeout time.Duration) time.Duration {
	if !l.mayBeLeading() {
		return timeout
	}
	return min(timeout, l.expiry-l.ttl/10-l.clock.Now())
}

// Create takes the lead.
func (l *Lock) Create(ctx context.Context, record resourcelock.LeaderElectionRecord) error {
	return l.Update(ctx, record)
}

// Update takes or keeps the lead, or gives it up if the record names nobody.
func (l *Lock) Update(ctx context.Context, record resourcelock.LeaderElectionRecord) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if record.HolderIdentity == "" {
		if l.failing && l.mayBeLeading() {
			// After failed renewals the elector releases first and stops the leader second.
			return fmt.Errorf("release %s: the last renewal failed and the leader may still be running; the lease will expire instead", l.key)
		}
		return l.release(ctx)
	}
	err := l.extend(ctx, time.Duration(record.LeaseDurationSeconds)*time.Second)
	l.failing = err != nil && !errors.Is(ctx.Err(), context.Canceled)
	return err
}

// extend acquires or renews the tenure.
func (l *Lock) extend(ctx context.Context, ttl time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, l.untilFence(min(longestCall, max(ttl/3, time.Second))))
	defer cancel()
	sentAt := l.clock.Now()
	result := l.hold(ctx, ttl)
	err := result.Err
	var unavailable *tenure.UnavailableError
	switch {
	case err == nil:
		l.epoch = result.Grant.Record.Epoch
		took := l.clock.Now() - sentAt
		if took <= ttl/10 {
			l.expiry, l.ttl = sentAt+ttl, ttl
			return nil
		}
		err = fmt.Errorf("update %s: the response took %v, more than 10%% of the LeaseDuration of %v", l.key, took, ttl)
	case errors.Is(err, tenure.ErrLost):
		l.id, l.epoch = rand.Text(), 0
		return err
	case !errors.As(err, &unavailable) || !unavailable.MaybeApplied:
		return err
	}
	if !l.mayBeLeading() {
		// Retries would otherwise keep renewing a tenure that the elector never uses.
		_ = l.release(context.WithoutCancel(ctx)) // on failure the tenure expires
	}
	return err
}

// longestCall is for how long a call waits for a cluster that does not answer. The
// elector tries again.
const longestCall = 5 * time.Second

func (l *Lock) hold(ctx context.Context, ttl time.Duration) tenure.Result {
	if l.epoch == 0 {
		asks := []tenure.Ask{{Key: l.key, RequestID: l.id, TTL: ttl}}
		return l.cluster.Acquire(ctx, tenure.AcquireRequest{Owner: l.owner, Asks: asks})[0]
	}
	renewals := []tenure.Renewal{{Key: l.key, Epoch: l.epoch, TTL: ttl}}
	return l.cluster.Renew(ctx, tenure.RenewRequest{Owner: l.owner, Renewals: renewals})[0]
}

// release abandons the tenure whatever the outcome: a release that got no response
// can still be applied later.
func (l *Lock) release(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, l.untilFence(time.Second))
	defer cancel()
	endings := []tenure.Ending{{Key: l.key, RequestID: l.id}}
	l.id, l.epoch, l.expiry, l.ttl = rand.Text(), 0, 0, 0
	err := l.cluster.Release(ctx, tenure.ReleaseRequest{Owner: l.owner, Endings: endings})[0].Err
	if errors.Is(err, tenure.ErrLost) {
		return nil
	}
	return err
}

// RecordEvent does nothing: there is no Kubernetes to tell.
func (l *Lock) RecordEvent(string) {}

// Identity returns the elector's.
func (l *Lock) Identity() string { return l.identity }

// Describe returns the key.
func (l *Lock) Describe() string { return l.key }
