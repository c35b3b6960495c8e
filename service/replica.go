// Package service makes an HTTP service or a worker one replica of a fleet, in which each
// tenant runs on at most one replica. The replicas are identical: they find each other
// through [Options.Seeds], and choose three voters among themselves.
//
//	r, err := service.Start(ctx, "orders", &service.Options{Seeds: seeds, ...})
//	f, err := service.Join(ctx, r, fleet.Config[*account]{...})
//	err = r.Serve(ctx, mux)
//
// A replica has a node, TLS, forwarding, probes, metrics, a graceful shutdown, and a durable
// store unless [Options.NoStore] is set. An existing program keeps its own flags, signals,
// router and logger, and fills in [Options] itself; see docs/guides/service.md. A new program
// should get its options from [Parse], or from [Options.Parse] if it has other defaults or its own
// flag set. [Replica.Go] runs a background job or a second server. For only a lock or a leader, use package embedded.
//
// If the tenants' data is in your own PostgreSQL, MySQL or MariaDB database, use
// [example.com/tenure/sqlfence] to refuse the late writes of a former owner.
//
// Instead of seeds, [Options.Peers] can name fixed voters, and [Options.Cluster] standalone nodes.
//
// [Start] turns on a table of the process's lease owners, with which a restarted replica releases
// the leases of its predecessor. That table outlives [Replica.Close]. On Linux, Start also opens two
// file descriptors, which every subprocess inherits until Close.
package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/signal"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure/auth"
	"example.com/tenure/client"
	"example.com/tenure/durable"
	"example.com/tenure/internal/fleet/task"
	"example.com/tenure/internal/launch"
	"example.com/tenure/internal/logqueue"
	"example.com/tenure/internal/member"
	"example.com/tenure/internal/owners"
	"example.com/tenure/internal/settings"
	"example.com/tenure/internal/sqlitehook"
	"example.com/tenure/internal/storeuse"
	"example.com/tenure/node"
)

// A Replica is one process of a service. Call [Join] if it has tenants, and then [Replica.Serve], once each.
type Replica struct {
	name    string
	options Options
	log     *logqueue.Logger // the replica's lifecycle
	partLog hclog.Logger     // for the node and the fleet

	member     *member.Member // nil until it has opened; set under mu, because the probes are served earlier
	cluster    *client.Client
	location   *durable.Location // nil with NoStore
	recordAt   *durable.Location // nil without AutoRecover
	store      *durable.Store    // nil with NoStore
	use        *storeuse.User    // nil with NoStore
	listener   net.Listener
	idle       *idleConns
	https      *keyPair // nil without --https-cert
	admin      *http.Server
	fleet      anyFleet // nil before Join
	joinCalled bool
	indirect   bool // the fleet's transport connects to replicas as a client does

	tasks tasks

	serving     context.Context // cancelled by startAlarms
	startAlarms context.CancelFunc

	// alive is cancelled with the cause when the replica must exit, and at Close.
	alive             context.Context
	fail              context.CancelCauseFunc
	background        sync.WaitGroup
	unready           atomic.Pointer[string] // the reason, or nil
	lateRequests      task.Lull              // interrupted by each request during the shutdown
	upgrades          sync.WaitGroup         // running requests that ask for another protocol
	overdue           atomic.Bool            // the shutdown has exceeded its timeout
	close, closeFleet func() error           // each runs once

	mu      sync.Mutex
	metrics []func(io.Writer) error
}

// An anyFleet is a [fleet.Fleet] of any tenant type.
type anyFleet interface {
	Calls(http.Handler) http.Handler
	Wrap(http.Handler) http.Handler
	FromReplica(net.Addr) bool
	CheckForwarding(context.Context) error
	Drain(context.Context) error
	Drained() context.Context
}

var (
	errClosed          = errors.New("the replica is closed")
	errAlarmsNeedStore = errors.New("service.Join: alarms of on-demand tenants are rebuilt from the store after a recovery, but Options.NoStore is set: use a store, or list the tenants with fleet.Fixed or fleet.Poll")
)

// signalEcho is the time within which a SIGTERM counts as a copy of the first signal, under package lastwill.
const signalEcho = 2 * time.Second

// SignalContext returns a context that is cancelled at the first SIGINT or SIGTERM.
// A second signal ends the process immediately, which is safe.
//
// Under package lastwill, a SIGTERM within 2 s of the first signal is ignored. One SIGTERM can arrive
// twice there: from its sender, such as systemd, and from the parent process, which forwards it.
func SignalContext() context.Context {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, func() {
		if owners.Supervised() {
			echoes := make(chan os.Signal, 1)
			signal.Notify(echoes, syscall.SIGTERM) // unlike Ignore, this is not inherited
			time.AfterFunc(signalEcho, func() { signal.Stop(echoes) })
		}
		stop()
	})
	return ctx
}

// Start starts a replica of the service with that name, which is also its fleet's.
// It validates the options before it creates anything; nil means the defaults.
//
// Give each environment its own name or its own CA. Replicas with the same name that trust each
// other form one fleet as soon as a seed leads from one to the other, as a reused address can.
//
// Start opens the listeners and a voter's node, and then waits until the cluster
// responds and the store is usable. Meanwhile the node votes, and the replica logs
// what it waits for. It gives up only when ctx is cancelled or the node fails, or if the
// replica runs alone and finds that a running fleet uses its store.
func Start(ctx context.Context, name string, options *Options) (*Replica, error) {
	options = cmp.Or(options, new(Options))
	r, err := start(ctx, name, options)
	return r, options.nameFields(err)
}

func start(ctx context.Context, name string, options *Options) (*Replica, error) {
	o, err := options.resolve(name)
	if err != nil {
		return nil, err
	}
	https, err := o.loadKeyPair()
	if err != nil {
		return nil, err
	}
	sqlitehook.FreeSpace(o.Data) // or the node could not start on a volume that the cache has filled
	r := &Replica{name: name, options: o, https: https}
	if !o.NoStore {
		r.location, err = o.openStore(ctx)
		if err != nil {
			return nil, fmt.Errorf("--store: %w", err)
		}
		r.store = durable.New(r.location.Backend)
		r.AddMetrics(r.store.WriteMetrics)
	}
	r.serving, r.startAlarms = context.WithCancel(context.Background())
	r.alive, r.fail = context.WithCancelCause(context.Background())
	r.tasks.ctx, r.tasks.cancel = context.WithCancel(context.Background())
	r.close = sync.OnceValue(r.closeAll)
	r.setUnready("starting")
	r.openLogs()
	r.idle = r.newIdleConns()
	r.background.Go(func() { r.idle.watch(r.alive) })
	if err = r.open(ctx); err == nil {
		err = r.awaitDependencies(ctx)
	}
	if err != nil {
		return nil, errors.Join(err, r.Close())
	}
	if r.store != nil {
		r.background.Go(r.watchBinding)
		r.beginStoreUse(ctx)
	}
	r.setUnready("joining the fleet")
	return r, nil
}

func (r *Replica) openLogs() {
	o := &r.options
	logger := func(level hclog.Level) hclog.Logger {
		if o.Verbose {
			level = hclog.Debug
		}
		return cmp.Or(o.Logger, hclog.New(&hclog.LoggerOptions{Name: r.name, Level: level, JSONFormat: o.LogJSON}))
	}
	r.log, r.partLog = logqueue.New(logger(hclog.Info)), logger(hclog.Warn)
	o.Logger = r.log
	for _, miss := range settings.NearMisses(os.Environ(), o.variables) {
		r.log.Warn("ignoring an unknown environment variable", "name", miss.Name, "similar", miss.Meant)
	}
	if files, ok := o.TLS.Credentials.(*auth.FileSet); ok && o.TLSCert != "" {
		files.Warn = func(err error) { r.log.Warn("cannot reload the certificates", "error", err) }
	}
	if o.tokens != "" {
		o.TLS.Tokens.Warn = func(err error) { r.log.Warn("cannot reload --tokens", "error", err) }
	}
}

// open binds all ports before it creates the node's directory.
func (r *Replica) open(ctx context.Context) (err error) {
	o := &r.options
	// Listen before joining, so that the fleet never advertises another process's port.
	if r.listener, err = net.Listen("tcp", o.HTTP); err != nil {
		return fmt.Errorf("--http: %w", err)
	}
	_, port, _ := net.SplitHostPort(r.listener.Addr().String())
	o.Advertise = cmp.Or(o.Advertise, net.JoinHostPort(o.advertisedHost(), port))
	public := node.Config{Listen: o.HTTP, Network: o.Network, Logger: r.log}
	peers := append(o.nodeAddrs(), o.Seeds...)
	r.background.Go(func() { launch.WarnOfLoopback(r.alive, public, "--http", peers) })
	o.HTTP = r.listener.Addr().String()
	admin, err := net.Listen("tcp", o.Admin)
	if err != nil {
		return fmt.Errorf("--admin: %w", err)
	}
	o.Admin = admin.Addr().String()
	r.serveAdmin(admin)

	return r.openCluster(ctx)
}

// during returns a context that is also cancelled when the replica must exit.
func (r *Replica) during(ctx context.Context) (context.Context, func()) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(r.alive, cancel)
	return ctx, func() { stop(); cancel() }
}

// Store returns the store of the tenants' data. It is bound to the fleet. With
// [Options.NoStore], it is nil.
func (r *Replica) Store() *durable.Store { return r.store }

// Cluster returns a client of the lease cluster. It is valid until the replica is closed.
func (r *Replica) Cluster() *client.Client { return r.cluster }

// Options returns the options in effect, with the defaults, the addresses of the
// listeners and the logger filled in.
func (r *Replica) Options() Options {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.options
}

// Close stops the replica without handing its tenants over first. [Replica.Serve]
// calls it, and it can be called again.
func (r *Replica) Close() error {
	if r.overdue.Load() { // a deferred Close must not delay the exit
		return nil
	}
	return r.close()
}

func (r *Replica) closeAll() error {
	r.fail(errClosed)
	r.tasks.cancel()
	var errs []error
	if r.listener != nil {
		_ = r.listener.Close() // the server may have closed it
	}
	if r.fleet != nil {
		errs = append(errs, r.closeFleet())
	}
	errs = append(errs, r.tasks.stop(time.Now().Add(taskWait), func() {}))
	if r.admin != nil {
		errs = append(errs, r.admin.Close())
	}
	r.background.Wait()
	if r.location != nil {
		errs = append(errs, r.location.Close())
	}
	if r.member != nil {
		errs = append(errs, r.member.Close())
	}
	if r.recordAt != nil { // a voter responds to challenges until it has handed its vote over
		errs = append(errs, r.recordAt.Close())
	}
	r.log.Flush(time.Second)
	return errors.Join(errs...)
}
