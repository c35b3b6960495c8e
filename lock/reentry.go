package lock

import (
	"context"
	"errors"
	"reflect"

	"example.com/tenure"
	"example.com/tenure/holder"
)

// acquireUnlessReentrant acquires a slot, unless ctx holds the key and would be cancelled at its unlock.
func (s slots) acquireUnlessReentrant(ctx context.Context, m mode) (*holder.Lease, error) {
	for h := holdingOf(ctx); h != nil; h = h.outer {
		if h.key != s.key || !cancelledWith(ctx, h.ctx.Done()) {
			continue
		}
		// The outer lock can be of another holder, and so of another cluster. Only the slot's owner shows that.
		lease, err := s.acquireSlot(ctx, h.lease.Key(), try)
		var held *tenure.HeldError
		reenters := errors.As(err, &held) && held.Record.Owner == h.lease.Owner()
		switch {
		case err == nil && lease.Key() != s.key:
			release(lease) // this slot can be above the call's limit
		case err == nil || ctx.Err() != nil || reenters && m == try:
			return lease, err
		case reenters:
			return nil, &tenure.InvalidError{Field: "key", Value: tenure.Quote(s.key), Bound: "a key that the context has not locked already, because locks are not reentrant"}
		}
	}
	return s.acquire(ctx, m)
}

// cancelledWith reports whether ctx inherits the cancellation of the context with that Done channel.
//
// A value cannot show that, because it also passes through [context.WithoutCancel]. Package context
// has no function that returns a parent, so this one reads the embedded field. Anything unexpected
// gives false, and the caller then queues.
func cancelledWith(ctx context.Context, done <-chan struct{}) bool {
	for ctx != nil && ctx.Done() != done {
		source, ok := ctx.Value(cancelKey).(context.Context)
		fields := reflect.Indirect(reflect.ValueOf(source))
		if !ok || source.Done() != ctx.Done() || fields.Kind() != reflect.Struct {
			return false
		}
		parent := fields.FieldByName("Context")
		if !parent.IsValid() {
			return false
		}
		ctx, _ = parent.Interface().(context.Context)
	}
	return ctx != nil
}

// cancelKey is the key with which package context finds the nearest cancellable ancestor of a context.
var cancelKey = func() any {
	recorder := &keyRecorder{Context: context.Background()}
	_ = context.Cause(recorder)
	return recorder.key
}()

// A keyRecorder appears cancelled, and records the key with which its cause is requested.
type keyRecorder struct {
	context.Context
	key any
}

func (*keyRecorder) Err() error { return context.Canceled }

func (r *keyRecorder) Value(key any) any {
	r.key = key
	return nil
}
