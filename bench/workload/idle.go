package workload

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"example.com/tenure/bench/cluster"
	"example.com/tenure/bench/contender"
	"example.com/tenure/bench/internal/busy"
)

// idle measures the mean CPU time and wakeups of the three members of a cluster without
// clients. It needs Linux.
func (b *Bench) idle(ctx context.Context) error {
	for _, system := range b.only(contender.Etcd, busy.Embedded, busy.Seats) {
		measure := b.idleReplicas
		if system == contender.Etcd {
			measure = b.idleServers
		}
		if err := measure(ctx, system); err != nil {
			return fmt.Errorf("%s: %w", system, err)
		}
	}
	return nil
}

func (b *Bench) idleServers(ctx context.Context, system string) error {
	servers, err := b.start(ctx, system)
	if err != nil {
		return err
	}
	defer servers.Close()
	return b.measureIdle(system, servers.PIDs())
}

func (b *Bench) idleReplicas(ctx context.Context, system string) error {
	dir, err := os.MkdirTemp(b.Dir, "idle-")
	if err != nil {
		return err
	}
	addrs, err := cluster.FreeAddrs(cluster.Size)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, startTime+2*b.Window)
	defer cancel()
	var processes []*busyProcess
	for id := range addrs {
		p, err := startBusy(ctx, busy.Spec{Kind: system, Addrs: addrs, ID: id, Dir: dir, Idle: true})
		if err != nil {
			return err
		}
		defer p.kill()
		processes = append(processes, p)
	}
	var pids []int
	for _, p := range processes {
		if _, err := p.held(); err != nil {
			return err
		}
		pids = append(pids, p.cmd.Process.Pid)
	}
	return b.measureIdle(system, pids)
}

func (b *Bench) measureIdle(system string, pids []int) error {
	time.Sleep(b.Window / 2) // the cluster's start is over
	began := time.Now()
	before, err := readScheduled(pids)
	if err != nil {
		return err
	}
	time.Sleep(b.Window * 3 / 2)
	after, err := readScheduled(pids)
	if err != nil {
		return err
	}
	memberSeconds := time.Since(began).Seconds() * float64(len(pids))
	b.Results.Add("idle/cpu", system, "ms/s", 1000*(after.cpu-before.cpu).Seconds()/memberSeconds)
	b.Results.Add("idle/wakeups", system, "wakeups/s", float64(after.wakeups-before.wakeups)/memberSeconds)
	return nil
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
