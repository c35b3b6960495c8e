package lockuse

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure/holder"
)

func TestStopSkipsOnlyTheLocksThatATaskHasLeft(t *testing.T) {
	synctest.Test(t, stopWithEachKindOfLock)
}

func stopWithEachKindOfLock(t *testing.T) {
	h := new(holder.Holder)
	Track(h)
	defer Forget(h)
	unlock := make(map[string]func())
	lock := func(ctx context.Context, key string) { unlock[key], _ = Of(h).Begin(ctx, key, false, func(error) {}) }
	tasks, cancel := context.WithCancel(t.Context())
	task, returned := WithTask(tasks)
	lock(task, "left")
	lock(context.WithoutCancel(task), "detached")
	lock(WithLeadership(task), "leader")
	lock(t.Context(), "outside")
	returned()
	lock(task, "later")
	cancel()
	inUse := Of(h).Stop(t.Context(), func(key string) {
		if key != "left" {
			time.AfterFunc(time.Minute, unlock[key])
		}
	})
	if !slices.Equal(inUse, []string{"left"}) {
		t.Errorf("Stop has given up on %v", inUse)
	}
}
