package link

import (
	"context"
	"fmt"
	"time"
)

// An HTTP transport starts a dial for each request that finds no idle connection, and completes it
// even if another connection has served the request meanwhile. The handshakes of a burst then slow
// its requests, which causes more dials. So these dials queue, and most of them become unnecessary.
const (
	// maxHandshakes is how many dials to one replica start without a wait.
	maxHandshakes = 4
	// maxDialDelay limits that wait, because a handshake can also be slow without using the CPU.
	maxDialDelay = 500 * time.Millisecond
)

type requestKey struct{}

// ForRequest marks the context of a dial that is needed only until request is cancelled.
func ForRequest(ctx, request context.Context) context.Context {
	return context.WithValue(ctx, requestKey{}, request)
}

// A dialQueue holds a token for each handshake in progress.
type dialQueue chan struct{}

// enter delays a dial that has the mark of ForRequest. Any other dial, such as a probe's, starts immediately.
func (q dialQueue) enter(ctx context.Context) (leave func(), err error) {
	request, ok := ctx.Value(requestKey{}).(context.Context)
	if !ok {
		return func() {}, nil
	}
	select {
	case q <- struct{}{}:
		return func() { <-q }, nil
	case <-time.After(maxDialDelay):
		return func() {}, nil
	case <-request.Done():
		return nil, fmt.Errorf("%w: %w", ErrUnreachable, request.Err())
	}
}
