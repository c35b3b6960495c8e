// Command bench measures Tenure side by side with etcd, in the same run on the
// same machine: three server processes each, and this one as the client. It
// prints a table and writes DIR/results.json and DIR/chart.html, and DIR/service.svg
// for the workload "service".
//
//	go run . [--quick] [--only WORKLOAD,...] [--systems SYSTEM,...] --out DIR
//
// All of it takes about an hour, --quick (the cycles and the gate) less than five
// minutes. Results of other workloads that DIR holds from earlier runs are kept.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"example.com/tenure/bench/cluster"
	"example.com/tenure/bench/internal/busy"
	"example.com/tenure/bench/internal/replica"
	"example.com/tenure/bench/report"
	"example.com/tenure/bench/workload"
	"example.com/tenure/lastwill"
)

func main() {
	if len(os.Args) == 3 && os.Args[1] == cluster.ServeVerb {
		signal.Ignore(os.Interrupt) // the client ends its servers
		exitOn(cluster.Serve(os.Args[2]))
		return
	}
	if len(os.Args) == 3 && os.Args[1] == busy.Subcommand {
		exitOn(busy.Serve(os.Args[2]))
		return
	}
	if len(os.Args) == 3 && os.Args[1] == replica.Subcommand {
		exitOn(replica.Serve(os.Args[2]))
		return
	}
	if len(os.Args) > 2 && os.Args[1] == workload.ServiceVerb {
		lastwill.Main()
		exitOn(workload.Service(os.Args[2:]))
	}
	var o options
	flag.BoolVar(&o.quick, "quick", false, "only the cycles and the gate")
	flag.StringVar(&o.out, "out", "", "directory for results.json and chart.html (required)")
	flag.StringVar(&o.data, "data", "", "directory for the servers' data, on the disk to measure (default: under --out)")
	flag.StringVar(&o.only, "only", "", "comma-separated workloads to run")
	flag.StringVar(&o.systems, "systems", "", "comma-separated systems to measure")
	flag.BoolVar(&o.profile, "profile", false, "write CPU profiles to the output directory; this slows the run")
	flag.BoolVar(&o.logs, "logs", false, "write server logs to the output directory")
	flag.DurationVar(&o.hold, "hold", 0, "how long renew-1m holds its leases; setting it skips the doubling (default 5m)")
	flag.IntVar(&o.million, "million", 0, "how many leases are held instead of a million")
	flag.IntVar(&o.holders, "holders", 0, "how many holders share the leases of renew-100k and renew-1m (default 100)")
	flag.Func("events", "comma-separated `names` of the events that the workload events measures (default: all)", func(list string) error {
		o.events.Names = split(list)
		return nil
	})
	flag.UintVar(&o.events.Rate, "event-rate", 0, "writes per second to each fleet of the workload events (default 80)")
	flag.UintVar(&o.events.Rounds, "event-rounds", 0, "how often the workload events measures each event (default 3)")
	flag.UintVar(&o.events.Fleets, "event-fleets", 0, "how many fleets of the workload events run concurrently (default 7)")
	flag.BoolVar(&o.tiny, "tiny", false, "use tiny sizes, as a smoke test")
	flag.Parse()
	if o.out == "" || flag.NArg() > 0 {
		flag.Usage()
		os.Exit(2)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	exitOn(o.run(ctx))
}

func exitOn(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

type options struct {
	quick, profile, tiny bool
	logs                 bool
	out, data            string
	only, systems        string
	hold                 time.Duration
	million, holders     int
	events               workload.EventOptions
}

func (o options) run(ctx context.Context) error {
	chosen, err := choose(o.only, o.quick)
	if err != nil {
		return err
	}
	b := &workload.Bench{Sizes: workload.Full(), Log: os.Stderr, Results: report.New(), Systems: split(o.systems), Events: o.events}
	if o.quick {
		b.Sizes = workload.Quick()
	}
	if o.tiny {
		b.Sizes = workload.Tiny()
	}
	if o.hold > 0 {
		b.Hold, b.Doubled = o.hold, 0
	}
	if o.million > 0 {
		b.Million = o.million
	}
	if o.holders > 0 {
		b.Holders = o.holders
	}
	if o.data == "" {
		o.data = o.out
	}
	if err := os.MkdirAll(o.out, 0o755); err != nil {
		return err
	}
	if o.profile {
		b.Profiles = o.out
	}
	if o.logs {
		b.Logs = o.out
	}
	if err := b.Results.Keep(o.path("results.json")); err != nil {
		return err
	}
	if b.Dir, err = os.MkdirTemp(o.data, "data-"); err != nil {
		return err
	}
	defer os.RemoveAll(b.Dir)
	var failures []error // an hour's work is not lost to one of them
	for _, w := range chosen {
		if err := w.Run(b, ctx); err != nil {
			fmt.Fprintf(b.Log, "%s failed: %v\n", w.Name, err)
			failures = append(failures, fmt.Errorf("%s: %w", w.Name, err))
		}
		if err := o.write(b.Results); err != nil {
			return err
		}
		if ctx.Err() != nil {
			break
		}
	}
	return errors.Join(b.Results.WriteTable(os.Stdout), errors.Join(failures...))
}

func (o options) path(name string) string { return filepath.Join(o.out, name) }

func (o options) write(r *report.Results) error {
	if err := r.WriteJSON(o.path("results.json")); err != nil {
		return err
	}
	machine := fmt.Sprintf("Measured on %s/%s with %d cores, %s.", runtime.GOOS, runtime.GOARCH, runtime.NumCPU(), runtime.Version())
	return errors.Join(r.WriteChart(o.path("chart.html"), machine), r.WriteServiceChart(o.path("service.svg")))
}

// choose returns the workloads of a run.
func choose(only string, quick bool) ([]workload.Workload, error) {
	names := split(only)
	var chosen []workload.Workload
	for _, w := range workload.All {
		if len(names) == 0 && (w.Quick || !quick) || slices.Contains(names, w.Name) {
			chosen = append(chosen, w)
		}
	}
	if len(names) > 0 && len(chosen) != len(names) {
		var all []string
		for _, w := range workload.All {
			all = append(all, w.Name)
		}
		return nil, fmt.Errorf("invalid --only %q: choose from %s", only, strings.Join(all, ", "))
	}
	return chosen, nil
}

func split(list string) []string {
	if list == "" {
		return nil
	}
	return strings.Split(list, ",")
}
