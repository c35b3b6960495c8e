package service

import (
	"cmp"
	"flag"
	"fmt"
	"os"
	"strings"

	"example.com/tenure/internal/input"
	"example.com/tenure/internal/settings"
	"example.com/tenure/node"
)

// insecureFlag has the same name as in 'tenure serve'.
const insecureFlag = "insecure-listen-beyond-loopback"

// Parse returns the options that the command line sets. It adds the flags of a replica to
// those that the program has declared in package flag, and parses them all. Like
// [flag.Parse], it exits after an error. See [Options.Parse].
func Parse() *Options {
	o := new(Options)
	_ = o.Parse(flag.CommandLine, os.Args[1:]) // the command line exits after an error
	return o
}

// Parse declares all flags of a replica, and then parses args. Declare the program's own
// flags first: they keep their meaning, even if a later release uses the same names.
//
// The current values of o are the defaults. An environment variable replaces a default:
// TENURE_ID for --id, TENURE_TLS_CERT for --tls-cert, and so on. [Start] reports an
// invalid variable.
func (o *Options) Parse(flags *flag.FlagSet, args []string) error {
	o.AddFlags(flags)
	later := flag.NewFlagSet("", flag.ContinueOnError)
	later.Var((*input.Duration)(&o.SocketIdle), "socket-idle", "`duration` without a message after which a WebSocket does not wait for --grace")
	later.Var((*input.Int)(&o.MaxRunning), "max-running", "`number` of requests that run concurrently on this replica; 0 keeps the program's, which adapts to the CPU by default")
	later.Var((*input.Int)(&o.MaxOpening), "max-opening", "`number` of tenants that open concurrently on this replica; 0 keeps the program's, which is 64 by default")
	later.Var((*input.Int)(&o.MaxClosing), "max-closing", "`number` of tenants that close concurrently on this replica; 0 keeps the program's, which adapts from 64 to 1024 by default")
	o.declare(flags, later)
	o.addClusterFlags(flags)
	return flags.Parse(args)
}

// Flags returns default options and declares their flags; see [Options.AddFlags].
//
// Deprecated: Use [Parse], which also declares --seeds and the other flags since 0.5.0.
func Flags(flags *flag.FlagSet) *Options {
	o := new(Options)
	o.AddFlags(flags)
	return o
}

// AddFlags declares the flags that a replica had in 0.5.0, as [Options.Parse] does. It never
// declares another name, because the program may declare that name afterwards.
//
// Deprecated: Use [Options.Parse], which also declares --seeds and the other later flags.
func (o *Options) AddFlags(flags *flag.FlagSet) {
	own := flag.NewFlagSet("", flag.ContinueOnError)
	o.defaultID = o.defaultID || o.ID == ""
	o.defaultHTTP = o.defaultHTTP || o.HTTP == ""
	own.StringVar(&o.ID, "id", cmp.Or(o.ID, defaultID), "`name` of this replica and its node")
	own.StringVar(&o.HTTP, "http", cmp.Or(o.HTTP, defaultHTTP), "`HOST:PORT` on which the service listens")
	own.StringVar(&o.Advertise, "advertise", o.Advertise, "`HOST:PORT` at which other replicas reach --http (default from --http or --peers)")
	own.StringVar(&o.Admin, "admin", o.Admin, "`HOST:PORT` for /livez, /readyz, /metrics and /debug/pprof/ (default a free loopback port)")
	peers := &list[node.Peer]{items: &o.Peers, parse: parsePeer}
	own.Var(peers, "peers", "the voters as `ID=HOST:PORT,...`; other replicas are clients (default this one alone at "+defaultNode+")")
	own.StringVar(&o.NodeListen, "node-listen", o.NodeListen, "`HOST:PORT` on which a voter's node listens (default from --peers)")
	cluster := &list[string]{items: &o.Cluster, parse: func(addr string) (string, error) { return addr, nil }}
	own.Var(cluster, "cluster", "standalone nodes as `HOST:PORT,...`, instead of --peers")
	own.StringVar(&o.Bootstrap, "bootstrap", o.Bootstrap, "`auto|manual`: whether empty voters create a cluster or wait for 'tenure init'"+ifEmpty(o.Bootstrap, " (default manual beyond loopback)"))
	ttlUsage := "`duration` of a lease"
	if o.TTL == 0 {
		ttlUsage += "; 0 keeps the program's, which is 10s by default"
	}
	own.Var((*input.Duration)(&o.TTL), "ttl", ttlUsage)
	own.StringVar(&o.Data, "data", o.Data, "data `directory`; a voter's node uses DATA/node-ID"+ifEmpty(o.Data, " (default SERVICE-data)"))
	own.StringVar(&o.Store, "store", o.Store, "`directory or URL` of the tenants' data, shared by all replicas"+ifEmpty(o.Store, " (default DATA/store)"))
	own.StringVar(&o.HTTPSCert, "https-cert", o.HTTPSCert, "certificate `file` (PEM) for the service's clients, which then use HTTPS at --http; reloaded when it changes")
	own.StringVar(&o.HTTPSKey, "https-key", o.HTTPSKey, "private key `file` (PEM) of --https-cert")
	own.StringVar(&o.TLSCert, "tls-cert", o.TLSCert, "certificate `file` (PEM); enables mutual TLS for the cluster and between replicas")
	own.StringVar(&o.TLSKey, "tls-key", o.TLSKey, "private key `file` (PEM)")
	own.StringVar(&o.TLSCA, "tls-ca", o.TLSCA, "trusted CA certificates `file` (PEM)")
	own.StringVar(&o.TLS.NodeName, "tls-node-name", o.TLS.NodeName, "`name` that identifies node certificates, if not the default")
	own.Func("allow", "grant read, lease or admin to certificate names, as `ROLE[:PREFIX]=NAME,...`", func(text string) error { return settings.Allow(&o.TLS, text) })
	own.Var((*input.Bool)(&o.TLS.Migrate), "tls-migrate", "also accept and dial plain text; only while migrating to TLS")
	own.Var((*input.Bool)(&o.Insecure), insecureFlag, "use plain text on any address; anyone who connects to a node has every right")
	own.Var((*input.Bool)(&o.Affinity), "affinity", "move tenants to the replicas that receive their requests; for a load balancer that hashes the tenant")
	own.Var((*input.Duration)(&o.ShutdownDelay), "shutdown-delay", "`duration` between becoming unready and draining, for load balancers")
	o.defaultTimeout = o.ShutdownTimeout == 0
	o.ShutdownTimeout = cmp.Or(o.ShutdownTimeout, defaultShutdownTimeout)
	own.Var((*input.Duration)(&o.ShutdownTimeout), "shutdown-timeout", "`duration` that the whole shutdown may take; --grace adds to the default")
	own.Var((*input.Duration)(&o.Grace), "grace", "additional `duration` for a tenant's running requests, streams, jobs and Run to finish before it moves; it adds to the 15s that a request gets by default")
	for name, isDefault := range map[string]*bool{"id": &o.defaultID, "http": &o.defaultHTTP, "shutdown-timeout": &o.defaultTimeout} {
		f := own.Lookup(name)
		f.Value = defaulted{f.Value.(flag.Getter), isDefault}
	}
	own.Var((*input.Bool)(&o.Verbose), "verbose", "log at debug level")
	own.Var((*input.Bool)(&o.LogJSON), "log-json", "log in JSON")
	o.declare(flags, own)
	peers.given, cluster.given = false, false // a flag replaces the variable's list
}

// declare adds those of own to flags that the program has not declared, and reads the
// variables of all.
func (o *Options) declare(flags, own *flag.FlagSet) {
	own.VisitAll(func(f *flag.Flag) {
		if flags.Lookup(f.Name) == nil {
			flags.Var(f.Value, f.Name, f.Usage) // first, so that the help shows no variable's value
		}
		name := settings.Variable("TENURE_", f.Name)
		o.variables = append(o.variables, name)
		if value := strings.TrimSpace(os.Getenv(name)); value != "" {
			if err := f.Value.Set(value); err != nil {
				o.variableErr = fmt.Errorf("invalid value %.100q for %s: %w; see --%s in --help", input.Redact(value), name, err, f.Name)
			}
		}
	})
}

func ifEmpty(value, text string) string {
	if value != "" {
		return ""
	}
	return text
}

// parsePeer keeps the address as it was written, because its scheme may require TLS.
func parsePeer(item string) (node.Peer, error) {
	id, _, err := input.Peer("peer", item)
	_, addr, _ := strings.Cut(item, "=")
	return node.Peer{ID: id, Addr: addr}, err
}

// A list is a repeatable flag. Its first occurrence replaces the default.
type list[T any] struct {
	items *[]T
	parse func(string) (T, error)
	given bool
}

func (l *list[T]) String() string { return "" }

func (l *list[T]) Set(text string) error {
	if !l.given {
		*l.items = []T{} // not nil, so that an empty flag differs from an absent one
		l.given = true
	}
	for _, field := range input.Split(text) {
		item, err := l.parse(field)
		if err != nil {
			return err
		}
		*l.items = append(*l.items, item)
	}
	return nil
}
