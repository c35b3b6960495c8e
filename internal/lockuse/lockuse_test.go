package lockuse

import (
	"context"
	"slices"
	"testing"

	"example.com/tenure/holder"
)

func TestStopSkipsOnlyTheLocksThatATaskHasLeft(t *testing.T) {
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
	var awaited []string
	unused := Of(h).Stop(t.Context(), func(key string) {
		awaited = append(awaited, key)
		unlock[key]()
	})
	slices.Sort(awaited)
	if want := []string{"detached", "later", "leader", "outside"}; !unused || !slices.Equal(awaited, want) {
		t.Errorf("Stop returned %t after waiting for %v, want %v", unused, awaited, want)
	}
}
