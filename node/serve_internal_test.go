package node

import (
	"context"
	"strings"
	"testing"
)

// Who waited for a turn to read when the wait ended is told how many have one.
func TestReadsInTurn(t *testing.T) {
	turns := make(chan struct{}, 2)
	turns <- struct{}{}
	turns <- struct{}{}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := inTurn(&handler{client: true}, turns, func(context.Context, string) (any, error) { return nil, nil })(ctx, "key")
	if err == nil || !strings.Contains(err.Error(), "limit of 2 concurrent reads") {
		t.Errorf("got %v", err)
	}
}
