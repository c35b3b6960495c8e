package fleet

import (
	"errors"
	"strconv"

	"example.com/tenure"
	"example.com/tenure/holder"
	"example.com/tenure/internal/fleet/local"
	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/fleet/task"
	"example.com/tenure/internal/permit"
	"example.com/tenure/internal/route"
)

// announce holds this replica's member key until the fleet is closed. The key's name describes the replica,
// so announce acquires a new key whenever that description changes. It sends nil to announced once the key is
// held and the table is loaded, or an error if the key can never be acquired.
func (f *Fleet[T]) announce(announced chan<- error) {
	options := task.Sign
	if f.cfg.Tenants.demand != nil {
		// With these options, the acquire fails unless the cluster is finalized.
		options = local.DemandOptions | permit.Exempt
	}
	if route.PermitsOf(f.cfg.Cluster) != nil {
		f.setAttr(state.AttrPermits, "1")
	}
	var before *holder.Lease
	for f.life.Err() == nil {
		lease, err := f.holder.AcquireWait(f.life, f.memberKey(), options)
		if errors.Is(err, tenure.ErrStopped) || err != nil && f.life.Err() != nil {
			tell(announced, err)
			return
		}
		if errors.Is(err, tenure.ErrInvalid) {
			tell(announced, err)
		}
		if err != nil {
			task.Sleep(f.life, task.Retry)
			continue
		}
		f.awaitTable(announced)
		if before != nil {
			ctx, cancel := f.work.Finishing()
			_ = before.Release(ctx) // If the release fails, the old key expires.
			cancel()
		}
		for f.life.Err() == nil && lease.Err() == nil && lease.Key() == f.memberKey() {
			select {
			case <-lease.Done():
			case <-f.reannounce:
			case <-f.life.Done():
			}
		}
		before = lease
	}
}

// awaitTable sends nil to announced once the table is loaded.
func (f *Fleet[T]) awaitTable(announced chan<- error) {
	select {
	case <-f.ready:
		tell(announced, nil)
	case <-f.life.Done():
	}
}

// tell sends err without blocking, because Join waits only for the first result.
func tell(listener chan<- error, err error) {
	select {
	case listener <- err:
	default:
	}
}

// memberKey returns the key that describes this replica now.
func (f *Fleet[T]) memberKey() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	member := state.Member{Addr: f.cfg.Addr, Version: f.cfg.Version, Leaving: f.leaves()}
	for _, optional := range []string{state.AttrJoined, buildAttr} {
		if len(f.keys.Member(f.me, member, f.attrs)) > tenure.MaxKeyBytes {
			f.attrs.Del(optional)
		}
	}
	return f.keys.Member(f.me, member, f.attrs)
}

// setAttr sets a parameter of the member key. It does not wait for the announcement.
func (f *Fleet[T]) setAttr(name, value string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.attrs.Set(name, value)
	task.Signal(f.reannounce)
}

func (f *Fleet[T]) announceFailing(fails bool) {
	f.setAttr(state.AttrFailing, strconv.FormatBool(fails))
}

// affinity returns nil without Config.Affinity.
func (f *Fleet[T]) affinity() *local.Affinity {
	if !f.cfg.Affinity {
		return nil
	}
	return &local.Affinity{Replica: f.cfg.Replica, Quiet: f.cfg.Quiet, Announce: func(steady bool) {
		f.setAttr(state.AttrSteady, map[bool]string{false: "0", true: "1"}[steady])
	}}
}
