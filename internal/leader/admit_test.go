package leader

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/fsm"
	"example.com/tenure/internal/quota"
)

// An entry of version 2 would stop the members that still run an older release.
func TestNewCommandsWaitForFinalize(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bench) {
		g := b.must(acquire("old", "o", "1", time.Second, 0))
		commands := []fsm.Command{
			{Kind: fsm.Acquire, Key: "a", Owner: "o", RequestID: "1", TTL: time.Second, Unrecorded: true},
			{Kind: fsm.Acquire, Key: "b", Owner: "o", RequestID: "1", TTL: time.Second, Discard: true},
			{Kind: fsm.Release, Key: "old", Prune: true, Evidence: fsm.Evidence{Epoch: g.Record.Epoch, GrantIndex: g.Index}},
			{Kind: fsm.Cluster, Settings: fsm.Settings{StopFloor: true}},
		}
		for _, want := range []error{tenure.ErrNotFinalized, nil} {
			for _, c := range commands {
				if err := (<-b.submit(&Request{Commands: []fsm.Command{c}}))[0].Err; !errors.Is(err, want) {
					t.Errorf("%+v: %v, want %v", c, err, want)
				}
			}
			b.must(&Request{Commands: []fsm.Command{{Kind: fsm.Cluster, Settings: fsm.Settings{Version: 2}}}})
		}
	})
}

// withQuota replaces the bench's leader by one with a quota, and returns a function that
// sends it a command.
func (b *bench) withQuota(q quota.Quota) func(fsm.Command) error {
	b.stop()
	<-b.ended
	cfg := b.s.cfg
	cfg.Quota = q
	ctx, stop := context.WithCancel(b.t.Context())
	s := New(cfg)
	b.s, b.stop = s, stop
	go s.Run(ctx)
	return func(c fsm.Command) error { return (<-b.submit(&Request{Commands: []fsm.Command{c}}))[0].Err }
}

func newKey(prefix string, i int) fsm.Command {
	return fsm.Command{Kind: fsm.Acquire, Key: fmt.Sprint(prefix, i), Owner: "o", RequestID: "1", TTL: time.Second}
}

func TestUpgradeAboveDefaultQuota(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bench) {
		small, finalize := quota.Quota{Bytes: 1000}, fsm.Command{Kind: fsm.Cluster, Settings: fsm.Settings{Version: 2}}
		send := b.withQuota(small)
		for i := range 20 {
			if err := send(newKey("job/", i)); err != nil {
				t.Fatalf("before finalize: %v", err)
			}
		}
		if err := send(finalize); !errors.Is(err, tenure.ErrQuota) || b.machine.Version() != 1 {
			t.Fatalf("finalize above the quota: %v, version %d", err, b.machine.Version())
		}
		if err := b.withQuota(quota.Quota{Bytes: 10_000})(finalize); err != nil {
			t.Fatalf("finalize with more memory: %v", err)
		}
		if err := b.withQuota(small)(newKey("job/", 20)); !errors.Is(err, tenure.ErrQuota) {
			t.Errorf("after finalize: %v", err)
		}
	})
}

func TestReserveAboveLoweredQuota(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bench) {
		flood := func(prefix string) int {
			req := &Request{}
			for i := range 5000 {
				req.Commands = append(req.Commands, newKey(prefix, i))
			}
			<-b.submit(req)
			records, _ := b.machine.Len()
			return records
		}
		before := flood("job/")
		b.withQuota(quota.Quota{Keys: 10})
		if jobs, members := flood("more/")-before, flood("books/m/")-before; jobs != 0 || members != 4096 {
			t.Errorf("admitted %d jobs and %d members, want 0 and 4096", jobs, members)
		}
	})
}
