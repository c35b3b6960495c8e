package process

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"example.com/tenure/client"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
	"example.com/tenure/jepsen-lite/workload"
)

// This file has the faults that change a node's data directory or address.

// move restarts nodes at another address if away is set, and otherwise at their original one.
func (a *arena) move(ctx context.Context, hosts []string, away bool) error {
	restart, err := a.processes.Take(ctx, &plan.Fault{Kind: plan.Kill}, hosts)
	if err != nil {
		return err
	}
	a.mu.Lock()
	for _, name := range hosts {
		a.moved[name] = away
	}
	a.mu.Unlock()
	return restart(ctx)
}

// loseDisks restarts nodes with empty data directories and unchanged flags, while a majority
// keeps running. The fault is healed when they are members again. Each replaces its former
// incarnation, or joins as a new member if that was removed.
func (a *arena) loseDisks(ctx context.Context, f *plan.Fault, hosts []string) (nemesis.Heal, error) {
	if !a.losing.TryLock() {
		a.note("no disk was lost: another one is being replaced")
		return nil, nil
	}
	others := 0
	for i := range a.Plan.Nodes {
		name := plan.NodeName(i)
		if state, err := a.State(name); err == nil && state == nemesis.Running && !slices.Contains(hosts, name) {
			others++
		}
	}
	if others <= a.Plan.Nodes/2 {
		a.losing.Unlock()
		a.note(fmt.Sprintf("no disk was lost: %d others run", others))
		return nil, nil
	}
	restart, err := a.processes.KillAfter(ctx, hosts, func(ctx context.Context, name string) {
		if f.Kind == plan.Membership {
			a.remove(ctx, name)
		}
	})
	if err != nil {
		return nil, err
	}
	for _, name := range hosts { // kept for the log
		if err := os.Rename(a.dataDir(name), fmt.Sprintf("%s.lost-%d", a.dataDir(name), a.NextID())); err != nil {
			return nil, err
		}
	}
	return func(ctx context.Context) error {
		defer a.losing.Unlock()
		if err := restart(ctx); err != nil {
			return err
		}
		return a.awaitReady(ctx, hosts)
	}, nil
}

// removalTakes limits the attempts to remove a node, because another fault can block the removal
// until this one has been injected.
const removalTakes = 5 * time.Second

// remove removes a running node, as 'tenure remove' does. If other faults prevent that, the node
// only loses its disk.
func (a *arena) remove(ctx context.Context, name string) {
	m := a.member(name)
	m.note(func() { m.dismissed = true }) // a removed node exits
	var others []string
	for i := range a.Plan.Nodes {
		other := a.member(plan.NodeName(i))
		if addr := other.address(); other != m && addr != "" {
			others = append(others, addr)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, removalTakes)
	defer cancel()
	client, err := httpapi.NewClient(others...)
	if err == nil {
		err = client.Remove(ctx, name)
		client.Close()
	}
	if err != nil {
		a.note("remove " + name + ": " + err.Error())
	}
}

// awaitReady waits until nodes are members of a cluster that works.
func (a *arena) awaitReady(ctx context.Context, nodes []string) error {
	for begun := a.Now(); ctx.Err() == nil; a.sleep(20 * time.Millisecond) {
		waits := ""
		for _, name := range nodes {
			if !a.member(name).isReady() { // another fault may have restarted it
				waits = name
			}
		}
		if waits == "" {
			return nil
		}
		if bound := 2 * a.Plan.BootstrapTakes(); a.Now()-begun > bound { // the host may be busy
			return fmt.Errorf("%s is not ready after %v, see its log", waits, bound)
		}
	}
	return context.Cause(ctx)
}

func (m *member) isReady() bool {
	select {
	case <-m.ready:
		return true
	default:
		return false
	}
}

// startTwins starts a second process with each node's name, at another address. Its data
// directory is empty or a copy of the node's. The cluster may refuse it, and it must change
// nothing.
func (a *arena) startTwins(ctx context.Context, f *plan.Fault, hosts []string) (nemesis.Heal, error) {
	var twins []*member
	for _, name := range hosts {
		s, err := a.setup(name)
		if err != nil {
			return nil, err
		}
		original := s.Dir
		s.Twin, s.Dir, s.Addr = true, fmt.Sprintf("%s.twin-%d", original, a.NextID()), nodeAddr(twinOf(name))
		if f.Kind == plan.CopiedFolder {
			// If the copy joined first, the original would rightly be refused until an operator emptied it.
			if !a.member(name).isReady() {
				a.note("the directory of " + name + " was not copied: the node is not ready")
				continue
			}
			goOn, err := a.processes.Take(ctx, &plan.Fault{Kind: plan.Pause}, []string{name}) // for a consistent copy
			if err != nil {
				return nil, err
			}
			if err := os.CopyFS(filepath.Join(s.Dir, "node"), os.DirFS(filepath.Join(original, "node"))); err != nil {
				return nil, err
			}
			if err := goOn(ctx); err != nil {
				return nil, err
			}
		}
		twin, err := a.spawn(twinOf(name), s)
		if err != nil {
			return nil, err
		}
		twins = append(twins, twin)
	}
	return func(context.Context) error {
		for _, twin := range twins {
			if err := twin.kill(); err != nil {
				return err
			}
			a.net.Place(twin.name) // clears the address
		}
		return nil
	}, nil
}

func twinOf(node string) string { return node + "-twin" }

func (a *arena) note(text string) { a.Record(history.Event{Kind: history.Note, Msg: text}) }

// killWithWill kills replicas and releases their leases, as package lastwill does. Other faults
// can prevent the release.
func (a *arena) killWithWill(ctx context.Context, hosts []string) (nemesis.Heal, error) {
	restart, err := a.processes.Take(ctx, &plan.Fault{Kind: plan.KillHolder}, hosts)
	if err != nil {
		return nil, err
	}
	dials, err := a.dials(reader)
	if err != nil {
		return nil, err
	}
	var addrs []string
	for i := range a.Plan.Nodes {
		addrs = append(addrs, nodeAddr(plan.NodeName(i)))
	}
	cluster, err := client.Dial(client.Config{Addrs: addrs, Network: newNetwork(dials, nil)})
	if err != nil {
		return nil, err
	}
	defer cluster.Close()
	limited, cancel := context.WithTimeout(ctx, time.Duration(a.Plan.TTL))
	defer cancel()
	for _, name := range hosts {
		if err := (workload.Will{Releaser: cluster, Journal: a, Replica: name}).Execute(limited, a.member(name).owner); err != nil {
			a.note("the last will of " + name + ": " + err.Error())
		}
	}
	return restart, nil
}
