package workload

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"example.com/tenure/bench/cluster"
	"example.com/tenure/bench/contender"
	"example.com/tenure/bench/internal/busy"
)

const (
	// idleSpares is the number of replicas without a vote in a fleet with seats.
	idleSpares = 2
	// idleSettling is the time in which a new fleet chooses its voters.
	idleSettling = 10 * time.Second
)

// An idleProcess is a member of an idle cluster.
type idleProcess struct {
	system  string
	pid     int
	replica *busyProcess // nil for a member of etcd
}

// idle measures the mean CPU time and wakeups of the voters and the spares of clusters without
// clients. All clusters run concurrently, so they meet the same conditions. It needs Linux.
func (b *Bench) idle(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, startTime+idleSettling+time.Duration(b.Rounds)*b.Window)
	defer cancel()
	var all []idleProcess
	for _, system := range b.only(contender.Etcd) {
		servers, err := b.start(ctx, system)
		if err != nil {
			return err
		}
		defer servers.Close()
		for _, pid := range servers.PIDs() {
			all = append(all, idleProcess{system: system, pid: pid})
		}
	}
	for _, system := range b.only(busy.Embedded, busy.Seats, busy.Service) {
		specs, err := b.idleSpecs(system)
		if err != nil {
			return err
		}
		for _, spec := range specs {
			p, err := startBusy(ctx, spec)
			if err != nil {
				return err
			}
			defer p.kill()
			all = append(all, idleProcess{system: system, pid: p.cmd.Process.Pid, replica: p})
		}
	}
	for _, p := range all {
		if p.replica == nil {
			continue
		}
		if _, err := p.replica.held(); err != nil {
			return fmt.Errorf("%s: %w", p.system, err)
		}
	}
	time.Sleep(idleSettling)
	groups, err := groupByRole(all)
	if err != nil {
		return err
	}
	for range b.Rounds {
		if err := b.measureIdle(groups); err != nil {
			return err
		}
	}
	return nil
}

func (b *Bench) idleSpecs(system string) ([]busy.Spec, error) {
	dir, err := os.MkdirTemp(b.Dir, "idle-")
	if err != nil {
		return nil, err
	}
	size := cluster.Size + idleSpares
	if system == busy.Embedded {
		size = cluster.Size
	}
	addrs, err := cluster.FreeAddrs(size)
	if err != nil {
		return nil, err
	}
	var specs []busy.Spec
	for id := range addrs {
		specs = append(specs, busy.Spec{Kind: system, Addrs: addrs, ID: id, Dir: dir, Idle: true})
	}
	return specs, nil
}

// An idleGroup is the voters or the spares of one system.
type idleGroup struct{ system, role string }

// groupByRole returns the process IDs of each group.
func groupByRole(all []idleProcess) (map[idleGroup][]int, error) {
	groups := make(map[idleGroup][]int)
	for _, p := range all {
		role, err := p.role()
		if err != nil {
			return nil, fmt.Errorf("%s: %w", p.system, err)
		}
		group := idleGroup{p.system, role}
		groups[group] = append(groups[group], p.pid)
	}
	for group := range groups {
		if voters := len(groups[idleGroup{group.system, "voter"}]); voters != cluster.Size {
			return nil, fmt.Errorf("%s has %d voters instead of %d", group.system, voters, cluster.Size)
		}
	}
	return groups, nil
}

func (p idleProcess) role() (string, error) {
	if p.replica == nil {
		return "voter", nil
	}
	if _, err := fmt.Fprintln(p.replica.in); err != nil {
		return "", err
	}
	votes, err := p.replica.held()
	if votes {
		return "voter", err
	}
	return "spare", err
}

// measureIdle measures one round of all groups.
func (b *Bench) measureIdle(groups map[idleGroup][]int) error {
	began := time.Now()
	before, err := readGroups(groups)
	if err != nil {
		return err
	}
	time.Sleep(b.Window)
	elapsed := time.Since(began)
	after, err := readGroups(groups)
	if err != nil {
		return err
	}
	for _, group := range slices.SortedFunc(maps.Keys(groups), idleGroup.compare) {
		memberSeconds := elapsed.Seconds() * float64(len(groups[group]))
		cpu := after[group].cpu - before[group].cpu
		wakeups := after[group].wakeups - before[group].wakeups
		b.Results.Add("idle/"+group.role+"/cpu", group.system, "ms/s", 1000*cpu.Seconds()/memberSeconds)
		b.Results.Add("idle/"+group.role+"/wakeups", group.system, "wakeups/s", float64(wakeups)/memberSeconds)
	}
	return nil
}

func (g idleGroup) compare(other idleGroup) int {
	return cmp.Or(cmp.Compare(g.system, other.system), cmp.Compare(g.role, other.role))
}

func readGroups(groups map[idleGroup][]int) (map[idleGroup]scheduled, error) {
	sums := make(map[idleGroup]scheduled)
	for group, pids := range groups {
		sum, err := readScheduled(pids)
		if err != nil {
			return nil, err
		}
		sums[group] = sum
	}
	return sums, nil
}

// scheduled is how long and how often the kernel has run some threads.
type scheduled struct {
	cpu     time.Duration
	wakeups int64
}

func readScheduled(pids []int) (sum scheduled, err error) {
	for _, pid := range pids {
		pattern := fmt.Sprintf("/proc/%d/task/*/schedstat", pid)
		paths, _ := filepath.Glob(pattern) // the pattern is valid
		if len(paths) == 0 {
			return sum, fmt.Errorf("read %s: %w", pattern, os.ErrNotExist)
		}
		for _, path := range paths {
			text, err := os.ReadFile(path)
			if err != nil {
				return sum, err
			}
			var ran, waited, runs int64
			if _, err := fmt.Sscan(string(text), &ran, &waited, &runs); err != nil {
				return sum, fmt.Errorf("parse %s: %w", path, err)
			}
			sum.cpu += time.Duration(ran)
			sum.wakeups += runs
		}
	}
	return sum, nil
}
