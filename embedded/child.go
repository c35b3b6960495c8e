package embedded

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"example.com/tenure/client"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/launch"
	"example.com/tenure/internal/logqueue"
	"example.com/tenure/internal/owners"
	"example.com/tenure/internal/route"
	"example.com/tenure/internal/seats"
)

// A Child opens a replica whose node runs in a child process. [Main] returns one.
type Child struct {
	cfg     Config
	err     error
	command command
	site    callSite
}

// A command is how the program was started. The child starts in the same way, even if
// the program has since changed its environment or its working directory.
type command struct {
	args    []string
	env     []string
	dir     string
	request request
}

// Main prepares the program to run its node in a child process, where the kernel gives
// it CPU time however busy the program is. Call it once, first in main or right after
// [example.com/tenure/lastwill.Main]. In the child it runs the node and never returns.
//
// Package initialization, the code before Main, and config run in both processes, with the
// same arguments and environment. config may parse flags and read files. It must describe
// the same node both times, and must not listen, start work or read standard input.
// [Child.Open] returns its error.
//
// Main calls config immediately. Use [MainWith] if the flags are parsed later, as with cobra,
// and in tests. If a test function calls Main, the node runs in the test's process.
func Main(config func() (Config, error)) *Child {
	serveIfChild(func([]byte) (Config, error) { return config() })
	c := newChild(callSite{inTest: inTest()}, config)
	c.site.beforeFlags = !flag.Parsed()
	c.site.beforeCommand = c.site.beforeFlags && beforeCommand()
	return c
}

func newChild(site callSite, config func() (Config, error)) *Child {
	dir, _ := os.Getwd() // if it is unknown, the child inherits the directory
	c := &Child{site: site, command: command{args: slices.Clone(os.Args), env: os.Environ(), dir: dir}}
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
// A child that does not run for 15 s while this process does is killed.
//
// The child logs through this process's logger. It ignores the signals that ask a program
// to stop, and exits at [Replica.Close] or when this process exits. If no child can be
// started, as on systems other than Linux, Open logs that and runs the node in this process.
func (c *Child) Open(ctx context.Context) (*Replica, error) {
	if c.err != nil {
		return nil, c.err
	}
	log := logqueue.New(c.cfg.Node.Logger)
	if c.site.inTest {
		log.Warn("the node runs in this process, because a child would repeat the earlier tests; call embedded.MainWith in TestMain")
		return Open(ctx, c.cfg)
	}
	if c.site.missedFlags() {
		log.Warn("the node ignores flags that are parsed after embedded.Main; if config reads one, use embedded.MainWith", "dir", c.cfg.Node.Dir, "listen", c.cfg.Node.Listen)
	}
	wait := c.cfg.Holder.TTL
	if c.cfg.hasSeats() {
		wait = seats.HandOverTimeout
	}
	p, err := startProcess(c.command, log, wait)
	if err != nil {
		log.Warn("cannot start a child process; the node runs in this process", "error", err)
		return Open(ctx, c.cfg)
	}
	at, err := p.awaitOpen(ctx)
	if err != nil {
		return nil, err
	}
	cluster, err := client.Dial(client.Config{Addrs: at.Addrs, TLS: c.cfg.Node.TLS, Network: c.cfg.Node.Network})
	if err != nil {
		return nil, errors.Join(fmt.Errorf("connect to the node's process: %w", err), p.Close())
	}
	p.voters.Store(route.PoolOf(cluster))
	n := &remote{process: p, cluster: cluster, api: httpapi.ClientAt(seats.NewHTTPClient(c.cfg.Node), at.Addrs[0]), stopInheriting: func() {}}
	if at.Dir != "" {
		owners.Record()
		n.stopInheriting = launch.Inherit(relative(at.Dir), cluster, log)
	}
	return newReplica(n, n.api, at.Location, cluster, c.cfg)
}

// A remote is the parent's side of a node that runs in a child.
type remote struct {
	*process
	cluster        *client.Client
	api            *httpapi.Client // of the child's node
	stopInheriting func()
}

// metricsTimeout leaves a scraper enough time to get the holder's series while the child hangs.
const metricsTimeout = 2 * time.Second

// WriteMetrics omits the series of the child's Go runtime and process, whose names the program's
// registry already has.
func (r *remote) WriteMetrics(w io.Writer) error {
	ctx, cancel := context.WithTimeout(context.Background(), metricsTimeout)
	defer cancel()
	text, err := r.api.Metrics(ctx)
	if err != nil { // An error would fail the scrape, just when the holder's series matter.
		text = "# HELP tenure_ready 1 if the node can serve requests.\n# TYPE tenure_ready gauge\ntenure_ready 0\n"
	}
	_, err = io.WriteString(w, strings.Join(tenureSeries.FindAllString(text, -1), ""))
	return err
}

var tenureSeries = regexp.MustCompile(`(?m)^(# \w+ )?tenure_.*\n`)

// relative shortens a path inside the working directory, whose parents the user may not be
// allowed to search.
func relative(path string) string {
	dir, _ := os.Getwd() // if it is unknown, Rel fails
	if short, err := filepath.Rel(dir, path); err == nil && filepath.IsLocal(short) {
		return short
	}
	return path
}

// Close closes the client, and then stops the child.
func (r *remote) Close() error {
	r.stopInheriting()
	_ = r.cluster.Close() // it has no errors
	return r.process.Close()
}
