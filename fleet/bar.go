package fleet

import (
	"slices"
	"time"

	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/fleet/task"
)

// bar says that this replica can't serve a tenant, for a while that doubles each
// time, so that another one gets it. The while begins when until is closed, or now
// if it is nil, and is longer where the attempt took long: nobody served the tenant
// then. Where no other one can, what is missing may be missing everywhere, as
// a database that is away, and be back at any moment. It reports whether the bar was set.
func (f *Fleet[T]) bar(name string, took time.Duration, until <-chan struct{}) bool {
	f.mu.Lock()
	if f.demand != nil && until == nil && len(f.bars) >= maxBars {
		f.mu.Unlock()
		return false
	}
	f.bars[name]++
	f.failures[name]++
	pause := min(max(firstBar, 5*took)<<min(f.failures[name]-1, 16), max(longestBar, 60*took))
	if !f.table.AnyTarget(f.me, f.table.Tenant(name).Barred...) {
		pause = min(pause, lastBar)
	}
	f.mu.Unlock()
	lease, err := f.holder.Acquire(f.life, f.keys.Bar(f.me, name), task.Sign)
	if err != nil {
		f.unbar(name)
		return false // the next attempt fails, too
	}
	f.work.Go(func() {
		defer f.unbar(name)
		for until != nil && err == nil {
			select {
			case <-until:
				until = nil
			case <-f.life.Done():
				until = nil
			case <-lease.Done(): // in an outage: it has to be said again
				lease, err = f.holder.Acquire(f.life, f.keys.Bar(f.me, name), task.Sign)
			}
		}
		if err != nil {
			return
		}
		for end := time.Now().Add(pause); f.life.Err() == nil && time.Now().Before(end); {
			task.Sleep(f.life, min(time.Until(end), lastBar))
			if f.lastResort(name) { // since others have gone
				break
			}
		}
		ctx, cancel := f.work.Finishing()
		defer cancel()
		_ = lease.Release(ctx) // else it expires
	})
	return true
}

func (f *Fleet[T]) unbar(name string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.bars[name]--; f.bars[name] == 0 {
		delete(f.bars, name)
	}
	f.changed(name)
}

// lastResort reports whether all replicas that may have tenants are barred from this one, and
// it is this replica's turn to try again: one at a time is enough.
func (f *Fleet[T]) lastResort(name string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	able := slices.DeleteFunc(f.table.Running(), func(p *state.Peer) bool { return !f.table.Takes(p) })
	return !f.table.AnyTarget(f.me, f.table.Tenant(name).Barred...) && (len(able) == 0 || able[time.Now().UnixNano()/int64(lastBar)%int64(len(able))].Owner == f.me)
}

const (
	maxBars    = 1000 // of an on-demand replica, whose clients choose the names
	firstBar   = time.Second
	longestBar = 5 * time.Minute
	lastBar    = 5 * time.Second // of the last replica that can be tried
)
