package route

import (
	"context"
	"errors"

	"example.com/tenure"
	"example.com/tenure/internal/wire"
)

// A Remote is an endpoint over a connection.
type Remote struct {
	Conn  *wire.Conn
	Flags byte
	// Told is called with what a node says of its leader, if it is not nil.
	Told func(*wire.NotLeader)
}

// Lease implements [Endpoint].
func (r Remote) Lease(ctx context.Context, b Batch) []tenure.Result {
	request, err := wire.AppendLeaseRequest(nil, b.Commands, b.Waits)
	if err != nil {
		return b.Fail(err)
	}
	answer, err := r.Conn.Call(ctx, wire.OpLease, r.Flags, request)
	return r.results(b, answer, err)
}

// results returns the results of a call that ended with answer or err.
func (r Remote) results(b Batch, answer []byte, err error) []tenure.Result {
	if err != nil {
		return b.Fail(Unavailable(err))
	}
	results, err := wire.DecodeLeaseAnswer(answer, b.Commands)
	if err != nil {
		return b.Fail(r.refusal(err))
	}
	return results
}

// refusal sorts what refused a whole request.
func (r Remote) refusal(err error) error {
	var notLeader *wire.NotLeader
	if errors.As(err, &notLeader) {
		if r.Told != nil {
			r.Told(notLeader)
		}
		return &tenure.UnavailableError{Reason: notLeader.Error()}
	}
	return Unavailable(err)
}

// Fail gives every command of a batch the same error.
func (b Batch) Fail(err error) []tenure.Result {
	results := make([]tenure.Result, len(b.Commands))
	unavailable, ok := Unavailable(err).(*tenure.UnavailableError)
	for i := range results {
		results[i].Err = err
		if ok {
			of := *unavailable
			of.Key = b.Commands[i].Key
			results[i].Err = &of
		}
	}
	return results
}

// Unavailable returns err as a [*tenure.UnavailableError], unless it is nil
// or another error of the vocabulary. It is 'not applied' only where that is
// sure.
func Unavailable(err error) error {
	var unavailable *tenure.UnavailableError
	var notSent *wire.NotSent
	var notLeader *wire.NotLeader
	switch {
	case err == nil, errors.Is(err, tenure.ErrHeld), errors.Is(err, tenure.ErrLost), errors.Is(err, tenure.ErrInvalid):
		return err
	case errors.As(err, &unavailable):
		return unavailable
	case errors.As(err, &notSent):
		return &tenure.UnavailableError{Reason: "the request could not be sent", Err: err}
	case errors.As(err, &notLeader):
		return &tenure.UnavailableError{Reason: notLeader.Error()}
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
		return &tenure.UnavailableError{MaybeApplied: true, Reason: "no response before the call was cancelled or timed out", Err: err}
	}
	return &tenure.UnavailableError{MaybeApplied: true, Reason: "no answer", Err: err}
}

// UnavailableFor returns err as an [*tenure.UnavailableError] about key, unless
// it is nil or another error of the vocabulary.
func UnavailableFor(key string, err error) error {
	if err == nil {
		return nil
	}
	if u, ok := Unavailable(err).(*tenure.UnavailableError); ok {
		of := *u
		of.Key = key
		return &of
	}
	return err
}
