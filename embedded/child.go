package embedded

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure/client"
	"example.com/tenure/internal/logqueue"
	"example.com/tenure/internal/owners"
	"example.com/tenure/internal/wire"
	"example.com/tenure/node"
)

// A Child opens a replica whose node runs in a child process. [Main] returns one.
type Child struct {
	cfg     Config
	err     error
	command command
}

// A command is how the program was started. The child starts in the same way, even if
// the program has since changed its environment or its working directory.
type command struct {
	args []string
	env  []string
	dir  string
}

// Main prepares the program to run its node in a child process, where the kernel gives
// it CPU time however busy the program is. Call it once, first in main or right after
// [example.com/tenure/lastwill.Main]. In the child it runs the node and never returns.
//
// Package initialization, the code before Main, and config run in both processes, with the
// same arguments and environment. config may parse flags and read files. It must describe
// the same node both times, and must not listen, start work or read standard input.
// [Child.Open] returns its error.
func Main(config func() (Config, error)) *Child {
	if os.Getenv(owners.NodeVariable) != "" {
		os.Exit(serveParent(config))
	}
	dir, _ := os.Getwd() // if it is unknown, the child inherits the directory
	c := &Child{command: command{args: slices.Clone(os.Args), env: os.Environ(), dir: dir}}
	c.cfg, c.err = load(config)
	return c
}

func load(config func() (Config, error)) (Config, error) {
	cfg, err := config()
	if err != nil {
		return cfg, err
	}
	return cfg.resolve()
}

// Open is like the package's [Open], but starts the node in a child process. The gates and
// the renewals stay in this process, and reach the cluster through a client. If only the
// child exits, [Replica.Done] is closed, and the other nodes keep renewing the leases.
//
// The child logs through this process's logger. It ignores the signals that ask a program
// to stop, and exits at [Replica.Close] or when this process exits. If no child can be
// started, as on systems other than Linux, Open logs that and runs the node in this process.
func (c *Child) Open(ctx context.Context) (*Replica, error) {
	if c.err != nil {
		return nil, c.err
	}
	log := logqueue.New(c.cfg.Node.Logger)
	p, err := startProcess(c.command, log, c.cfg.Holder.TTL)
	if err != nil {
		log.Warn("cannot start a child process; the node runs in this process", "error", err)
		return Open(ctx, c.cfg)
	}
	at, err := p.awaitOpen(ctx)
	if err != nil {
		return nil, err
	}
	cluster, err := client.Dial(client.Config{Addrs: nodeAddrs(at.Addrs, c.cfg.Node), TLS: c.cfg.Node.TLS, Network: c.cfg.Node.Network})
	if err != nil {
		return nil, errors.Join(fmt.Errorf("connect to the node's process: %w", err), p.Close())
	}
	n := &remote{process: p, cluster: cluster}
	n.inherit(at.Dir, log)
	return newReplica(n, cluster, c.cfg.Holder)
}

// nodeAddrs returns the valid addresses of known and of cfg, once each and in that order.
func nodeAddrs(known []string, cfg node.Config) (addrs []string) {
	candidates := slices.Concat(known, strings.Split(cfg.Join, ","))
	for _, peer := range cfg.Peers {
		candidates = append(candidates, peer.Addr)
	}
	for _, addr := range candidates {
		if wire.ValidateAddr("addrs", addr, true) == nil && !slices.Contains(addrs, addr) {
			addrs = append(addrs, addr)
		}
	}
	return addrs
}

// A remote is the parent's side of a node that runs in a child.
type remote struct {
	*process
	cluster        *client.Client
	inheriting     sync.WaitGroup
	stopInheriting context.CancelFunc
}

// inherit does for the parent what a node does for its own process under lastwill: it
// locks the owners file in dir, and releases the leases of the exited processes that the
// file names. The lock proves that the gates are gone, so the parent must be its holder.
func (r *remote) inherit(dir string, log hclog.Logger) {
	var ctx context.Context
	ctx, r.stopInheriting = context.WithCancel(context.Background())
	if dir == "" {
		return
	}
	folder, err := owners.Open(dir)
	if err != nil {
		log.Warn("cannot prove that the previous process exited; its leases will expire", "error", err)
	}
	if folder == nil || len(folder.Dead()) == 0 {
		return
	}
	r.inheriting.Go(func() {
		released, err := owners.Release(ctx, r.cluster, folder.Dead())
		if err != nil {
			return // the replica was closed, and the next process tries again
		}
		log.Info("released the previous process's leases", "leases", released)
		if err := folder.Released(); err != nil {
			log.Warn("cannot remove the previous process's owner records", "error", err)
		}
	})
}

// Close closes the client, and then stops the child.
func (r *remote) Close() error {
	r.stopInheriting()
	r.inheriting.Wait()
	_ = r.cluster.Close() // it has no errors
	return r.process.Close()
}
