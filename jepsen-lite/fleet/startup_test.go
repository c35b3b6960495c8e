package fleet

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestClusterIsCreatedOnceAndAwaited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls []string
		failsOnce := func(step string) func(context.Context, Replica) error {
			return func(_ context.Context, r Replica) (err error) {
				call := step + " " + r.Name
				if !slices.Contains(calls, call) {
					err = errors.New("not yet")
				}
				calls = append(calls, call)
				return err
			}
		}
		a, _ := testArena(Config{Start: time.Minute, Init: failsOnce("init"), Ready: failsOnce("ready")}, r1, r2)
		err := a.fleet.formCluster(t.Context())
		if got, want := strings.Join(calls, ", "), "init r1, init r1, ready r1, ready r1, ready r2, ready r2"; err != nil || got != want {
			t.Errorf("got %s and the error %v, want %s", got, err, want)
		}
	})
}
