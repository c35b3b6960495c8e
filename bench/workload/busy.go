package workload

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"time"

	"example.com/tenure/bench/cluster"
	"example.com/tenure/bench/contender"
	"example.com/tenure/bench/internal/busy"
)

// A busySystem is an arrangement of processes, some of which compute.
type busySystem struct {
	name    string
	kind    string // of the processes, as in [busy.Spec]
	servers string // the kind of a separate cluster, or "" if three replicas are the cluster
	loaded  int    // how many of the processes compute
}

var busySystems = []busySystem{
	{contender.Etcd, busy.EtcdClient, cluster.Etcd, 1},
	{contender.Tenure, busy.Client, cluster.Tenure, 1},
	{"embedded-one-busy", busy.Embedded, "", 1},
	{"embedded-all-busy", busy.Embedded, "", cluster.Size},
	{"child-all-busy", busy.Child, "", cluster.Size},
}

// busy finds the most computing goroutines per processor at which a system keeps its leases.
// It tries powers of two, so a result of Sizes.Busiest is a lower bound.
func (b *Bench) busy(ctx context.Context) error {
	for _, system := range busySystems {
		if len(b.only(system.name)) == 0 {
			continue
		}
		most, err := largestSurvived(b.Busiest, func(goroutines int) (bool, error) {
			kept, err := b.busyTrial(ctx, system, goroutines)
			b.logf("busy: %s with %d goroutines keeps its leases: %t", system.name, goroutines, kept)
			return kept, err
		})
		if err != nil {
			return fmt.Errorf("%s: %w", system.name, err)
		}
		b.Results.Add("busy", system.name, "goroutines", float64(most))
	}
	return nil
}

// largestSurvived tries limit, and then bisects its halvings. It returns 0 if none is survived.
func largestSurvived(limit int, survives func(load int) (bool, error)) (int, error) {
	var loads []int
	for load := limit; load > 0; load /= 2 {
		loads = append(loads, load)
	}
	slices.Reverse(loads)
	largest := 0
	for i := len(loads) - 1; len(loads) > 0; i = len(loads) / 2 {
		survived, err := survives(loads[i])
		if err != nil {
			return 0, err
		}
		if survived {
			largest = loads[i]
			loads = loads[i+1:]
		} else {
			loads = loads[:i]
		}
	}
	return largest, nil
}

// busyTrial reports whether every process of a new cluster keeps its lease under the load.
func (b *Bench) busyTrial(ctx context.Context, system busySystem, goroutines int) (kept bool, err error) {
	// The load lasts for more than one pass through the run queue, at 20 ms per goroutine.
	spec := busy.Spec{Kind: system.kind, Duration: max(3*b.Window, time.Duration(goroutines)*30*time.Millisecond)}
	if spec.Dir, err = os.MkdirTemp(b.Dir, "busy-"); err != nil {
		return false, err
	}
	count := cluster.Size
	if system.servers != "" {
		servers, err := b.start(ctx, system.servers)
		if err != nil {
			return false, err
		}
		defer servers.Close()
		spec.Addrs = servers.Addrs
		count = 1
	} else if spec.Addrs, err = cluster.FreeAddrs(cluster.Size); err != nil {
		return false, err
	}

	ctx, cancel := context.WithTimeout(ctx, startTime+2*spec.Duration)
	defer cancel()
	var processes []*busyProcess
	for spec.ID = range count {
		spec.Goroutines = 0
		if spec.ID < system.loaded {
			spec.Goroutines = goroutines
		}
		p, err := startBusy(ctx, spec)
		if err != nil {
			return false, err
		}
		defer p.kill()
		processes = append(processes, p)
	}
	return runBusy(processes)
}

// runBusy waits until all processes hold their leases, starts the load and collects the results.
func runBusy(processes []*busyProcess) (kept bool, err error) {
	for _, p := range processes {
		if _, err := p.held(); err != nil {
			return false, err
		}
	}
	for _, p := range processes {
		if _, err := fmt.Fprintln(p.in); err != nil {
			return false, err
		}
	}
	for _, p := range processes {
		if held, err := p.held(); err != nil || !held {
			return false, err
		}
	}
	return true, nil
}

type busyProcess struct {
	cmd *exec.Cmd
	in  io.Writer
	out *bufio.Reader
}

func startBusy(ctx context.Context, spec busy.Spec) (*busyProcess, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	argument, err := json.Marshal(spec)
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, self, busy.Subcommand, string(argument))
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	return &busyProcess{cmd, in, bufio.NewReader(out)}, cmd.Start()
}

// held reads the process's next report.
func (p *busyProcess) held() (held bool, err error) {
	if _, err := fmt.Fscanln(p.out, &held); err != nil {
		return false, fmt.Errorf("read a busy process's report: %w", err)
	}
	return held, nil
}

func (p *busyProcess) kill() {
	_ = p.cmd.Process.Kill()
	_ = p.cmd.Wait()
}
