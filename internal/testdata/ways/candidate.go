package ways

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	checkInterval = 100 * time.Millisecond
	retryInterval = 700 * time.Millisecond
	// CallTimeout is how long a contender should wait for a cluster that may never respond.
	CallTimeout = 3 * time.Second
)

// A Gate returns nil if its caller has owned the key at some instant during the call.
type Gate func() error

// A Candidate is a replica that contends for the key of one way.
type Candidate struct {
	Replica
	// Key may get a prefix or a suffix on its way to the cluster.
	Key string

	history   *history
	partition *partition
	acquired  func() bool // If set, it is called when a term begins.
}

// Own records the candidate as the key's owner until the gate closes or ctx is cancelled.
func (c *Candidate) Own(ctx context.Context, gate Gate) error {
	if err := gate(); err != nil {
		return err
	}
	if c.acquired != nil {
		c.acquired()
	}
	extend := c.history.begin(c.Name)
	for sleep(ctx, checkInterval) {
		before := time.Now()
		if err := gate(); err != nil {
			return err
		}
		extend(before)
	}
	return ctx.Err()
}

// OwnWhileLocked is Own for an adapter that has locked the key through the replica's Locks, and whose interface cannot
// report the loss of a lock. It checks the lease behind that lock. Work that outlasts the lease is unprotected, however
// short it is: a permit can expire just after the grant.
func (c *Candidate) OwnWhileLocked(ctx context.Context) error {
	for _, lease := range c.holder.Leases() {
		if strings.HasSuffix(lease.Key(), c.Key) {
			return c.Own(ctx, lease.AssertHeld)
		}
	}
	return errClosed
}

// OwnBriefly is for such an adapter with its own client. It has no permits, so a grant protects work of 1 s.
// The first owner's work lasts until 1 s after the partition has begun.
func (c *Candidate) OwnBriefly(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(c.partition.begun, func() { time.AfterFunc(time.Second, cancel) })()
	return c.Own(ctx, ctx.Err)
}

// A term is a time during which a replica has certainly owned a key: from after the first
// successful check of its gate until before the last one.
type term struct {
	replica  string
	from, to time.Time
}

// A history has the terms of one key, and each replica's last error.
type history struct {
	mu     sync.Mutex
	terms  []term
	errors map[string]error
}

func (h *history) begin(replica string) (extend func(to time.Time)) {
	now := time.Now()
	h.mu.Lock()
	defer h.mu.Unlock()
	i := len(h.terms)
	h.terms = append(h.terms, term{replica, now, now})
	return func(to time.Time) {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.terms[i].to = to
	}
}

func (h *history) noteError(replica string, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.errors[replica] = err
}

func (h *history) has(matches func(term) bool) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.ContainsFunc(h.terms, matches)
}

// overlap returns the largest set of terms that share an instant. The contenders must have stopped.
func (h *history) overlap() (largest []term) {
	for _, newest := range h.terms {
		running := slices.DeleteFunc(slices.Clone(h.terms), func(t term) bool {
			return t != newest && (t.from.After(newest.from) || !t.from.Before(newest.to) || !t.to.After(newest.from))
		})
		if len(running) > len(largest) {
			largest = running
		}
	}
	return largest
}

// sleep returns false if ctx is cancelled first.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}
