package cli

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/pprof"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure/auth"
	"example.com/tenure/internal/input"
	"example.com/tenure/internal/launch"
	"example.com/tenure/internal/logqueue"
	"example.com/tenure/internal/settings"
	"example.com/tenure/node"
)

var serveVerb = verb{
	name:    "serve",
	summary: "run one node of a cluster",
	help: `
To create a cluster, start every node with the same --peers. All of them must be
up the first time. After that, a node takes its membership from its data
directory. Start an additional node with the same --peers, or with --join. A
node that lists only itself admits no other node. In production, set
--bootstrap manual and run 'tenure init' once.

The node logs to standard error, in JSON with -o json. On SIGINT or SIGTERM it
transfers leadership and stops, and remains a member. A second signal stops it
immediately, which is also safe. If the node fails or was removed, the exit code
is 1 and the last log line gives the cause.

Without TLS, anyone who can connect has every right, so the node listens only on
loopback by default. See 'tenure help cert'.

A flag that is not given is read from TENURE_SERVE_<FLAG>, for example
TENURE_SERVE_LARGEST_TTL. Admins can fetch Go profiles from /debug/pprof/.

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
	id := c.text(flagRow{name: "id", value: "ID", required: true, usage: "node ID, unique in the cluster"}, nil)
	data := c.path(flagRow{name: "data", value: "DIR", required: true, usage: "data directory, created if missing"})
	listen := c.text(flagRow{name: "listen", value: "HOST:PORT", required: true, usage: "address to listen on for Raft, clients and HTTP"}, nil)
	advertise := c.text(flagRow{name: "advertise", value: "HOST:PORT", usage: "address at which others reach the node (default from --listen or --peers)"}, nil)
	peers := c.list(flagRow{name: "peers", value: "ID=HOST:PORT,...", usage: "the initial members, identical on every node"})
	join := c.list(flagRow{name: "join", value: "HOST:PORT,...", usage: "members of an existing cluster to join"})
	c.bootstrapFlags(cfg)
	nonvoter := c.toggle("nonvoter", "join as a nonvoter")
	for _, f := range launch.Flags(cfg) {
		c.add(flagRow{name: f.Name, value: f.Value, usage: f.Usage}, f.Set)
	}
	secure := c.serverTLS()
	insecure := c.toggle(beyondLoopback, "listen in plain text on any address; anyone who connects has every right")
	verbose := c.toggle("verbose", "log at debug level")
	c.afterwards(func() error {
		badScheme := cmp.Or(c.checkScheme("--listen", *listen, secure), c.checkScheme("--advertise", *advertise, secure),
			c.checkScheme("--peers", peers.String(), secure), c.checkScheme("--join", join.String(), secure))
		*id, *listen, *advertise = strings.TrimSpace(*id), input.TrimAddr(*listen), input.TrimAddr(*advertise)
		listed, badPeer := settings.Peers(*peers)
		members, badMember := input.Addrs("join", *join)
		cfg.Peers, cfg.Join = listed, strings.Join(members, ",")
		return cmp.Or(c.refuse("--peers", badPeer), c.refuse("--join", badMember), badScheme)
	})
	c.afterwards(func() error {
		switch {
		case len(*peers) == 0 && len(*join) == 0:
			return c.usage("--peers ID=HOST:PORT,... or --join HOST:PORT is missing")
		case len(*peers) > 0 && len(*join) > 0:
			return c.usage("--peers and --join are mutually exclusive: a node either bootstraps a cluster or joins one")
		case !*insecure && secure.Credentials == nil:
			return c.refuse("--listen", checkLoopback(*listen, "a loopback address without TLS: set --tls-cert, --tls-key and --tls-ca, or --"+beyondLoopback))
		}
		return nil
	})
	return func(ctx context.Context) error {
		cfg.ID, cfg.Dir, cfg.Listen, cfg.Advertise = *id, *data, *listen, *advertise
		cfg.Nonvoter = *nonvoter
		cfg.Debug = profiles()
		cfg.TLS = orNil(secure)
		log := logqueue.New(c.logger(hclog.Info, *verbose)) // a full pipe must not keep it from stopping
		defer log.Flush(time.Second)
		cfg.Logger = log
		if files, ok := secure.Credentials.(*auth.FileSet); ok {
			files.Warn = func(err error) { log.Warn("certificates", "error", err) }
		}
		if secure.Tokens != nil {
			secure.Tokens.Warn = func(err error) { log.Warn("tokens", "error", err) }
		}
		return serve(ctx, *cfg)
	}
}

func profiles() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("/debug/pprof/", pprof.Index)
	mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	return mux
}

// serve runs a node until it fails or a signal comes.
func serve(ctx context.Context, cfg node.Config) error {
	ctx, stop := untilSignal(ctx)
	defer stop()
	n, err := launch.Serve.Open(ctx, cfg)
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
		cfg.Logger.Info("stopping; a second signal stops the process immediately")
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

// serveVariable returns the environment variable of a flag of serve. The prefix
// avoids TENURE_PORT and TENURE_SERVICE_*, which Kubernetes sets.
func (c *call) serveVariable(flag string) (name, value string) {
	name = settings.Variable("TENURE_SERVE_", flag)
	return name, strings.TrimSpace(c.lookup(name))
}

// checkLoopback refuses an address that other machines can connect to, or may.
func checkLoopback(addr, bound string) error {
	if _, _, err := net.SplitHostPort(addr); err != nil {
		return invalid("listen", strconv.Quote(addr), "HOST:PORT")
	}
	if !settings.IsLoopback(addr) {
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
