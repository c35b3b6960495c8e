package main

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/auth"
	"example.com/tenure/internal/input"
	"example.com/tenure/internal/logqueue"
	"example.com/tenure/node"
)

var serveVerb = verb{
	name:    "serve",
	summary: "run one node of a cluster",
	help: `
Without a cluster yet, every node gets the same list of all nodes with --peers,
and all of them must be up the first time. Later the list does not matter any
more: a node that is started again goes on with what its data folder says. A
node that comes later gets the same list, or --join with the address of any
member. A node that lists itself alone lets nobody in.

The node logs to standard error. On SIGINT or SIGTERM it hands leadership over
and stops, which is not leaving: it is still a member. A second signal ends it
at once, which is safe, too. When the node fails (its disk, its data, or it was
removed from the cluster) the exit code is 1 and the last line says why.

Without TLS nodes do what anybody who reaches their port asks of them. So they
listen on loopback only, unless they get certificates ('tenure help cert' makes
some), or a flag says that the network is trusted.

  tenure serve --id n1 --data /var/lib/tenure --listen 127.0.0.1:7400 \
      --peers n1=127.0.0.1:7400,n2=127.0.0.1:7401,n3=127.0.0.1:7402
  tenure serve --id n4 --data /var/lib/tenure --listen 127.0.0.1:7403 --join 127.0.0.1:7400
`,
	prepare: prepareServe,
}

// beyondLoopback is the flag that allows to listen where others can connect.
const beyondLoopback = "insecure-listen-beyond-loopback"

func prepareServe(c *call) action {
	cfg := &node.Config{}
	c.variable = c.serveVariable
	id := c.text(flagRow{name: "id", value: "ID", required: true, usage: "the node's name, unique in the cluster"}, nil)
	data := c.text(flagRow{name: "data", value: "DIR", required: true, usage: "the folder of this node's data, made if it does not exist"}, nil)
	listen := c.text(flagRow{name: "listen", value: "HOST:PORT", required: true, usage: "the node's one port"}, nil)
	advertise := c.text(flagRow{name: "advertise", value: "HOST:PORT", usage: "where others reach the node (default as --listen, or as in --peers)"}, nil)
	peers := c.list(flagRow{name: "peers", value: "ID=HOST:PORT,...", usage: "the initial members, identical on every node"})
	join := c.list(flagRow{name: "join", value: "HOST:PORT,...", usage: "members of an existing cluster to join"})
	nonvoter := c.toggle("nonvoter", "join without a vote")
	largest := c.duration("largest-ttl", "the longest TTL that the cluster grants; counts at the bootstrap, and 'tenure cluster' raises it", tenure.DefaultLargestTTL, func(ttl time.Duration) error {
		return tenure.ValidateTTL(ttl, tenure.MaxTTL)
	})
	election := c.duration("election-timeout", "how long a follower goes without its leader before it seeks election; the same on all nodes", node.DefaultElectionTimeout, func(d time.Duration) error {
		if d < node.MinElectionTimeout || d > node.MaxElectionTimeout {
			return invalid("election-timeout", d.String(), fmt.Sprintf("from %v to %v", node.MinElectionTimeout, node.MaxElectionTimeout))
		}
		return nil
	})
	secure := c.serverTLS()
	proxied := c.toggle("proxied", "the nodes' addresses are those of proxies that may refuse while a node works: wait for the election timeout even then")
	insecure := c.toggle(beyondLoopback, "listen in plain text where other machines can connect: whoever can, can do everything")
	verbose := c.toggle("verbose", "log debugging details, too")
	c.duration("disk-timeout", "deprecated; has no effect", -1, func(time.Duration) error { return nil })
	c.afterwards(func() error {
		badScheme := cmp.Or(c.checkScheme("--listen", *listen, secure), c.checkScheme("--advertise", *advertise, secure),
			c.checkScheme("--peers", peers.String(), secure), c.checkScheme("--join", join.String(), secure))
		*id, *listen, *advertise = strings.TrimSpace(*id), input.TrimAddr(*listen), input.TrimAddr(*advertise)
		listed, badPeer := parsePeers(*peers)
		members, badMember := input.Addrs("join", *join)
		cfg.Peers, cfg.Join = listed, strings.Join(members, ",")
		return cmp.Or(c.refuse("--peers", badPeer), c.refuse("--join", badMember), badScheme)
	})
	c.afterwards(func() error {
		switch {
		case len(*peers) == 0 && len(*join) == 0:
			return c.usage("--peers ID=HOST:PORT,... or --join HOST:PORT is missing")
		case len(*peers) > 0 && len(*join) > 0:
			return c.usage("--peers and --join exclude each other: a node either bootstraps a cluster or joins one")
		case !*insecure && secure.Credentials == nil:
			return c.refuse("--listen", checkLoopback(*listen, "a loopback address, since without --tls-cert, --tls-key and --tls-ca nodes talk in plain text; or say --"+beyondLoopback))
		}
		return nil
	})
	return func(ctx context.Context) error {
		cfg.ID, cfg.Dir, cfg.Listen, cfg.Advertise = *id, *data, *listen, *advertise
		cfg.Nonvoter, cfg.LargestTTL = *nonvoter, *largest
		cfg.ElectionTimeout, cfg.Proxied = *election, *proxied
		cfg.TLS = orNil(secure)
		log := logqueue.New(c.logger(hclog.Info, *verbose)) // a full pipe must not keep it from stopping
		defer log.Flush(time.Second)
		cfg.Logger = log
		if c.given("disk-timeout") {
			log.Warn("--disk-timeout is deprecated and has no effect")
		}
		if files, ok := secure.Credentials.(*auth.FileSet); ok {
			files.Warn = func(err error) { log.Warn("certificates", "error", err) }
		}
		if secure.Tokens != nil {
			secure.Tokens.Warn = func(err error) { log.Warn("tokens", "error", err) }
		}
		return serve(ctx, *cfg)
	}
}

// serve runs a node until it fails or a signal comes.
func serve(ctx context.Context, cfg node.Config) error {
	ctx, stop := untilSignal(ctx)
	defer stop()
	n, err := node.Open(ctx, cfg)
	if err != nil {
		return err
	}
	cfg.Logger.Info("listening", "id", cfg.ID, "addr", n.Addr(), "data", cfg.Dir)
	go func() {
		if n.WaitReady(ctx) == nil {
			cfg.Logger.Info("ready", "cluster", n.Status().ClusterID)
		}
	}()
	select {
	case <-n.Done():
		return fmt.Errorf("node %s stopped: %w", cfg.ID, n.Err())
	case <-ctx.Done():
		cfg.Logger.Info("stopping; a second signal ends the process at once")
		return n.Close()
	}
}

// logger returns where nodes log: standard error, from a level on.
func (c *call) logger(level hclog.Level, verbose bool) hclog.Logger {
	if verbose {
		level = hclog.Debug
	}
	return hclog.New(&hclog.LoggerOptions{Name: "tenure", Level: level, Output: c.stderr, JSONFormat: c.out.json()})
}

// parsePeers parses items such as n1=10.0.0.1:7400.
func parsePeers(items []string) ([]node.Peer, error) {
	var peers []node.Peer
	for _, item := range items {
		id, addr, err := input.Peer("peers", item)
		if err != nil {
			return nil, err
		}
		if peer := (node.Peer{ID: id, Addr: addr}); !slices.Contains(peers, peer) {
			peers = append(peers, peer)
		}
	}
	return peers, nil
}

// serveVariable returns the environment variable of a flag of serve. The prefix
// avoids TENURE_PORT and TENURE_SERVICE_*, which Kubernetes sets.
func (c *call) serveVariable(flag string) (name, value string) {
	name = "TENURE_SERVE_" + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
	return name, strings.TrimSpace(c.lookup(name))
}

// checkLoopback refuses an address that other machines can connect to, or may.
func checkLoopback(addr, bound string) error {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return invalid("listen", strconv.Quote(addr), "HOST:PORT")
	}
	if ip := net.ParseIP(host); host != "localhost" && (ip == nil || !ip.IsLoopback()) {
		return invalid("listen", strconv.Quote(addr), bound)
	}
	return nil
}

// untilSignal returns a context that ends at SIGINT or SIGTERM. A second such
// signal, once the context has ended, ends the process, as if it had never been
// caught.
func untilSignal(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	caught := make(chan os.Signal, 1)
	signal.Notify(caught, os.Interrupt, syscall.SIGTERM)
	go func() {
		defer cancel()
		defer signal.Stop(caught) // before the end is told
		select {
		case <-caught:
		case <-ctx.Done():
		}
	}()
	return ctx, cancel
}
