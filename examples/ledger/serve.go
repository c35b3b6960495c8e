package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure/examples/ledger/replica"
	"example.com/tenure/internal/input"
)

// closeTime is how long a replica may take to hand its tenants over and stop.
const closeTime = 15 * time.Second

// runReplica runs one replica until ctx ends, and then hands its tenants over.
func runReplica(ctx context.Context, args []string, stdin io.Reader, stderr io.Writer) error {
	flags := flag.NewFlagSet("ledger", flag.ContinueOnError)
	flags.SetOutput(stderr)
	var cfg replica.Config
	var peers, dial input.List
	flags.StringVar(&cfg.ID, "id", "", "name of this replica, as listed in -peers")
	flags.Var(&peers, "peers", "all replicas with their node and API addresses: `ID=HOST:PORT/HOST:PORT,...`")
	flags.Var(&dial, "dial", "addresses to dial instead of those in -peers: `ID=HOST:PORT/HOST:PORT,...`")
	flags.StringVar(&cfg.Listen, "listen", "", "listen address of the node (default: as in -peers)")
	flags.StringVar(&cfg.HTTP, "http", "", "listen address of the API (default: as in -peers)")
	flags.StringVar(&cfg.Data, "data", "", "data directory of this replica's node")
	flags.StringVar(&cfg.Ledgers, "ledgers", "", "directory of the ledgers, shared by all replicas")
	flags.IntVar(&cfg.Tenants, "tenants", 100, "number of tenants")
	flags.DurationVar(&cfg.TTL, "ttl", 10*time.Second, "TTL of the leases")
	flags.DurationVar(&cfg.Margin, "margin", 0, "how long before its lease expires a replica stops serving (default: 10% of the TTL)")
	flags.DurationVar(&cfg.Quiet, "quiet", 0, "how long the fleet must be stable before it rebalances (default 1m)")
	logLevel := flags.String("log-level", "info", "trace, debug, info, warn, error or off")
	whileStdin := flags.Bool("while-stdin", false, "stop when standard input is closed")
	if err := parse(flags, args); err != nil {
		return err
	}
	level, err := input.Choice("log-level", *logLevel, "trace", "debug", "info", "warn", "error", "off")
	if err != nil {
		return err
	}
	cfg.Listen, cfg.HTTP = input.TrimAddr(cfg.Listen), input.TrimAddr(cfg.HTTP)
	if cfg.Peers, err = replica.ParsePeers(peers.String()); err != nil {
		return err
	}
	if len(dial) > 0 {
		if cfg.Dial, err = replica.ParsePeers(dial.String()); err != nil {
			return fmt.Errorf("-dial: %w", err)
		}
	}
	cfg.Logger = hclog.New(&hclog.LoggerOptions{Name: cfg.ID, Level: hclog.LevelFromString(level), Output: stderr})
	if *whileStdin {
		var stop context.CancelFunc
		ctx, stop = context.WithCancel(ctx)
		defer stop()
		go func() {
			io.Copy(io.Discard, stdin) // an error is an end, too
			stop()
		}()
	}
	return serve(ctx, cfg)
}

func serve(ctx context.Context, cfg replica.Config) error {
	r, err := replica.Open(ctx, cfg)
	if err != nil {
		return err
	}
	var failure error
	select {
	case <-ctx.Done():
		cfg.Logger.Info("shutting down; handing over tenants")
	case <-r.Done():
		failure = fmt.Errorf("the node stopped: %w", r.Err())
	}
	closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTime)
	defer cancel()
	return errors.Join(failure, r.Close(closing))
}

// parse parses flags and refuses what is left over.
func parse(flags *flag.FlagSet, args []string) error {
	if err := flags.Parse(args); errors.Is(err, flag.ErrHelp) {
		return err
	} else if err != nil {
		return errUsage // the flags have said it
	}
	if flags.NArg() > 0 {
		fmt.Fprintf(flags.Output(), "ledger: unexpected argument %q\n", flags.Arg(0))
		return errUsage
	}
	return nil
}
