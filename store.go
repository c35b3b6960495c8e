package tenure

import (
	"context"
	"time"
)

// A Store replicates tenures. A node is one, and so is a client that client.Dial
// returns.
//
// Every call sends a batch and returns one [Result] for each of its items, in
// order; a refusal of one item never spoils its neighbours. A call blocks until
// every item has an answer or ctx ends, and then the items without an answer
// are [*UnavailableError]s, which say whether the command may still have been
// applied. All methods can be called concurrently. A store keeps no reference
// to a request after the call returned.
//
// An error in a Result is one of [*HeldError], [*LostError],
// [*UnavailableError] and [*InvalidError]. A grant in a Result is always one
// whose log entry was appended after the call began: answers are never cached,
// which is what lets a caller count a lease from the instant before the call.
type Store interface {
	// Acquire asks for tenures. A retry with the same owner and request id is
	// always safe: it returns the tenure which that id made, if it stands.
	Acquire(ctx context.Context, req AcquireRequest) []Result
	// Renew extends tenures. A refusal is a [*LostError] and final for that
	// tenure.
	Renew(ctx context.Context, req RenewRequest) []Result
	// Release ends tenures at once. It is not retried by the store: a retry
	// of a release that was applied is answered as lost.
	Release(ctx context.Context, req ReleaseRequest) []Result
	// Forget raises the forgotten epoch of each key to the epoch of the given
	// tenure, which goes on. A [*LostError] says that this call forgot nothing;
	// one whose outcome was unknown before may have.
	Forget(ctx context.Context, req ForgetRequest) []Result
}

// A Result is the answer to one item of a request: a grant or an error.
type Result struct {
	Grant Grant
	Err   error
}

// An AcquireRequest asks for tenures on behalf of one owner.
type AcquireRequest struct {
	Owner string
	Asks  []Ask
}

// An Ask is one key of an [AcquireRequest].
type Ask struct {
	Key string
	// RequestID names this acquire of this owner. It is compared together with
	// the owner, so that two acquires under different ids never share a
	// tenure, and a retry gets what the first try got.
	RequestID string
	TTL       time.Duration
	// Wait is how long to wait in the key's queue if it is held, at most
	// [MaxWait]; 0 is not to wait at all. A request is answered when its last ask
	// is: to wait for several keys, send one for each.
	Wait time.Duration
	// OneOff is for a key that has no stored data, such as a lock. If the key has
	// no record, the tenure leaves none: the record is dropped at the release, or
	// some time after twice the TTL if the holder died. An existing record stays.
	// On a cluster that is not finalized, OneOff acts like Discard.
	OneOff bool
	// Unrecorded is OneOff for a key that has stored data. The tenure ignores the
	// forgotten floor and cannot be forgotten, so the data store has to record
	// deletions. An existing record stays, with its forgotten epoch. Use it for
	// every acquire of the key. See [ErrNotFinalized].
	Unrecorded bool
	// Discard is OneOff, but also drops an existing record when the tenure ends,
	// unless the record holds a forget. The key must have no stored data. See
	// [ErrNotFinalized].
	Discard bool
}

// A RenewRequest extends tenures of one owner.
type RenewRequest struct {
	Owner    string
	Renewals []Renewal
}

// A Renewal is one tenure of a [RenewRequest].
type Renewal struct {
	Key   string
	Epoch uint64
	TTL   time.Duration // a TTL shorter than the tenure's leaves the tenure's as it is
}

// A ReleaseRequest ends tenures of one owner.
type ReleaseRequest struct {
	Owner   string
	Endings []Ending
	// Forget raises each key's forgotten epoch to the tenure's in the same log
	// entry. The record is dropped only if the forgotten floor moves. It
	// takes effect for an ending that names an epoch.
	Forget bool
}

// An Ending names one tenure of a [ReleaseRequest], by its epoch or, where the
// outcome of the acquire never became known, by its request id.
type Ending struct {
	Key       string
	Epoch     uint64 // 0 if RequestID names the tenure, which has no Successor then
	RequestID string // "" if Epoch names the tenure
	// Successor, unless zero, is granted the key in the same log entry, past
	// all who wait in the queue. The Result is then the successor's grant.
	Successor Successor
}

// A Successor is whom a release gives the key to, as if by an acquire. It
// collects its grant by an acquire of the same owner and request id, and counts
// its lease from before that; if it doesn't, the tenure ends with its TTL.
type Successor struct {
	Owner     string
	RequestID string // another than that of the tenure which ends
	TTL       time.Duration
}

// A ForgetRequest forgets the durable copies of keys that one owner holds.
type ForgetRequest struct {
	Owner   string
	Tenures []Tenure
}

// A Tenure is the public identity of a tenure of a known owner.
type Tenure struct {
	Key   string
	Epoch uint64
}
