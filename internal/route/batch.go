package route

import (
	"context"
	"fmt"
	"sync"
	"time"

	"example.com/tenure"
	"example.com/tenure/fsm"
	"example.com/tenure/internal/invalid"
	"example.com/tenure/internal/outcome"
)

// A Batch is the commands of one call, as they go over the wire and into the
// log.
type Batch struct {
	Commands []fsm.Command
	Waits    []time.Duration // of acquires; nil if none waits
}

func (b Batch) wait(item int) time.Duration {
	if b.Waits == nil {
		return 0
	}
	return b.Waits[item]
}

// Mixed reports whether acquires, which may wait in the queue, come together with
// other commands: no caller of ours makes such a batch.
func (b Batch) Mixed() bool {
	for i := range b.Commands {
		if (b.Commands[i].Kind == fsm.Acquire) != (b.Commands[0].Kind == fsm.Acquire) {
			return true
		}
	}
	return false
}

// pick returns the commands at the given places, in that order.
func (b Batch) pick(items []int) Batch {
	if len(items) == len(b.Commands) {
		return b
	}
	out := Batch{Commands: make([]fsm.Command, len(items))}
	for i, item := range items {
		out.Commands[i] = b.Commands[item]
	}
	if b.Waits != nil {
		out.Waits = make([]time.Duration, len(items))
		for i, item := range items {
			out.Waits[i] = b.Waits[item]
		}
	}
	return out
}

// unit returns the end of the commands from i on that go as one: one command, or
// the two of a release that also forgets. They are sent, answered and repeated as
// one, as the leader puts them into one entry.
func (b Batch) unit(i int) (end int) {
	if i+1 < len(b.Commands) && fsm.Together(&b.Commands[i], &b.Commands[i+1]) {
		return i + 2
	}
	return i + 1
}

// Check returns what is wrong with the first command that is malformed.
func (b Batch) Check(largest time.Duration) error { return b.checkUnit(0, len(b.Commands), largest) }

// checkUnit returns what is wrong with the commands from i to end, which are
// refused as one.
func (b Batch) checkUnit(i, end int, largest time.Duration) error {
	for first := i; i < end; i++ {
		if i > first && validLike(&b.Commands[i], &b.Commands[first]) {
			continue
		}
		if err := fsm.Check(&b.Commands[i], b.wait(i), largest); err != nil {
			return invalid.ExplainTTL(err, b.Commands[i].TTL)
		}
	}
	return nil
}

// validLike reports whether c is a valid renewal with the owner and TTL of one that was checked.
func validLike(c, checked *fsm.Command) bool {
	alike := c.Kind == fsm.Renew && checked.Kind == fsm.Renew && c.Owner == checked.Owner && c.TTL == checked.TTL
	return alike && tenure.ValidateKey(c.Key) == nil && tenure.ValidateEpoch(c.Epoch) == nil
}

// Bounds of one request; a larger batch goes in several.
const (
	partCommands = 16384
	partBytes    = 4 << 20
)

// sendTo sends a batch in requests that are not too large: one after the other,
// as the caller gave them, but those that wait in the queue all at once.
func (b Batch) sendTo(ctx context.Context, endpoint Endpoint) []tenure.Result {
	ends := b.parts()
	if len(ends) == 1 {
		return endpoint.Lease(ctx, b)
	}
	results := make([]tenure.Result, len(b.Commands))
	var wg sync.WaitGroup
	from := 0
	for _, to := range ends {
		part := Batch{Commands: b.Commands[from:to]}
		if b.Waits != nil {
			part.Waits = b.Waits[from:to]
		}
		into := results[from:to]
		from = to
		if part.Waits == nil {
			copy(into, endpoint.Lease(ctx, part))
			continue
		}
		wg.Go(func() { copy(into, endpoint.Lease(ctx, part)) })
	}
	wg.Wait()
	return results
}

// parts returns where each request's commands end. None ends between commands
// that go as one: the leader may be lost between two requests.
func (b Batch) parts() (ends []int) {
	from, bytes := 0, 0
	for i := 0; i < len(b.Commands); {
		end := b.unit(i)
		size := 0
		for _, c := range b.Commands[i:end] {
			size += len(c.Key) + len(c.Owner) + len(c.RequestID) + 32
		}
		if i > from && (end-from > partCommands || bytes+size > partBytes) {
			ends = append(ends, i)
			from, bytes = i, 0
		}
		bytes += size
		i = end
	}
	return append(ends, len(b.Commands))
}

// agree makes one answer of those to a forget and to the release that goes with
// it. They are sent together and a leader decides them together, but a node of
// an older version may have cut between them.
func agree(key string, forget, release *tenure.Result) {
	f, r := outcome.Of(forget.Err), outcome.Of(release.Err)
	switch {
	case f == r:
	case r == outcome.Unknown:
		*forget = tenure.Result{Err: release.Err}
	case f == outcome.Unknown:
		*release = tenure.Result{Err: forget.Err}
	case f == outcome.Applied || r == outcome.Applied:
		err := &tenure.UnavailableError{Key: key, MaybeApplied: true,
			Reason: fmt.Sprintf("a release that also forgets was applied in part (the forget: %s; the release: %s): check the key's record", inWords(forget.Err), inWords(release.Err))}
		*forget, *release = tenure.Result{Err: err}, tenure.Result{Err: err}
	case f == outcome.Refused:
		*release = tenure.Result{Err: forget.Err}
	default:
		*forget = tenure.Result{Err: release.Err}
	}
}

func inWords(err error) string {
	if err == nil {
		return "applied"
	}
	return err.Error()
}
