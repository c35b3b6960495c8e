package lock

import (
	"context"
	"errors"
	"reflect"

	"example.com/tenure"
	"example.com/tenure/holder"
)

// queue waits for the key, unless ctx would be cancelled before the key is free.
func (l *Locks) queue(ctx context.Context, key string, options ...holder.Option) (*holder.Lease, error) {
	for h := holdingOf(ctx); h != nil; h = h.outer {
		if h.lease.Key() != key || !cancelledWith(ctx, h.done) {
			continue
		}
		// The outer lock can be of another holder, and so of another cluster. Only the key's owner shows that.
		lease, err := l.holder.Acquire(ctx, key, options...)
		if err == nil || ctx.Err() != nil {
			return lease, err
		}
		var held *tenure.HeldError
		if errors.As(err, &held) && held.Record.Owner == h.lease.Owner() {
			return nil, &tenure.InvalidError{Field: "key", Value: tenure.Quote(key), Bound: "a key that the context has not locked already, because locks are not reentrant"}
		}
	}
	return l.holder.AcquireWait(ctx, key, options...)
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
