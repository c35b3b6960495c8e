package holder_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
)

// A stoppingStore fails the first renewal, and then stops permanently.
type stoppingStore struct {
	tenure.Store
	cause error
}

func (s *stoppingStore) Renew(context.Context, tenure.RenewRequest) []tenure.Result {
	err := &tenure.UnavailableError{Reason: "down", Err: s.cause}
	s.cause = tenure.ErrStopped
	return []tenure.Result{{Err: err}}
}

func TestNoRecoveryIsLoggedWithoutResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log, clock := &logBuffer{}, tenure.MonotonicClock()
		h, err := holder.New(holder.Config{Store: &stoppingStore{Store: holdertest.NewStore(clock)}, Clock: clock,
			Replica: "r", TTL: ttl, Logger: hclog.New(&hclog.LoggerOptions{Output: log})})
		if err != nil {
			t.Fatal(err)
		}
		defer h.Close(t.Context())
		if _, err := h.Acquire(t.Context(), "key"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(ttl)
		if down, up := log.count("renewals get no answer"), log.count("renewals are answered again"); down != 1 || up != 0 {
			t.Errorf("logged %d outages and %d recoveries, want 1 and 0", down, up)
		}
	})
}
