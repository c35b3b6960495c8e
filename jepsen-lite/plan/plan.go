package plan

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"example.com/tenure/jepsen-lite/history"
)

// Version is the version of the format. A plan with aimed scenarios or relays has version 2,
// one with [LostResponse], [LostSession] or [NoInbound] has version 3, one with [Conditions]
// has version 4, one with [Rollout], [Upgrade], [Rollback] or [Scale] has version 5, one with
// [Plan.PowerLoss] has version 6, one with [Command] has version 7, one with [ServerRestart] has version 8,
// one with [Waiters], [AcquireCrash], [ServerOutage] or [LateGrant] has version 9, and one with [LostAcquire] has version 10.
const Version = 1

// A Plan is what is to happen in a run.
type Plan struct {
	Version  int      `json:"version"`
	Seed     uint64   `json:"seed"` // also of what the workloads draw
	Arena    string   `json:"arena"`
	Nodes    int      `json:"nodes"`              // named n1, n2, ...; a fleet has none
	Replicas int      `json:"replicas"`           // named r1, r2, ...
	Embedded int      `json:"embedded,omitempty"` // so many replicas, from the first, are in one process with the node of their number, and hold over it
	Keys     int      `json:"keys"`               // named k1, k2, ..., or by Names
	Names    []string `json:"names,omitempty"`    // of a fleet's keys
	Relays   []string `json:"relays,omitempty"`   // the stores and other servers that a fleet reaches through relays

	TTL      Duration `json:"ttl"`
	Margin   Duration `json:"margin"`
	Election Duration `json:"election"`  // timeout of the nodes
	Snapshot uint64   `json:"snapshot"`  // log entries between snapshots
	Workload []string `json:"workloads"` // names, see [Workloads]

	Safety    Duration `json:"safety"`    // how long faults come and go
	Liveness  Duration `json:"liveness"`  // how long everything has to work after that
	Available Duration `json:"available"` // how soon every key has to have an owner then

	Kinds     []string       `json:"kinds"`               // of faults that exist in this run
	Bootstrap []Fault        `json:"bootstrap,omitempty"` // that strike the nodes while they bootstrap their cluster, since they were started
	Aimed     []string       `json:"aimed,omitempty"`     // scenarios such as [LateWrite], which run in turn before Faults
	Faults    []Fault        `json:"faults"`              // by the instant at which they strike
	Coverage  map[string]int `json:"coverage,omitempty"`  // what the run must have had to mean anything

	Conditions Conditions `json:"conditions,omitzero"`

	// PowerLoss makes each kill of a fleet's replica remove the unsynced data in its directory.
	PowerLoss bool `json:"power_loss,omitempty"`
}

// A Fault is one fault, from when it is taken to when it is healed.
type Fault struct {
	Kind    string   `json:"kind"`
	At      Duration `json:"at"`  // since the start of the run
	For     Duration `json:"for"` // until it is healed
	Targets []string `json:"targets"`
	Rate    *float64 `json:"rate,omitempty"`    // of a clock, against true time
	Delay   Duration `json:"delay,omitempty"`   // of each message or write; how far a clock jumps
	Jitter  Duration `json:"jitter,omitempty"`  // on top of it, at most
	Bytes   int      `json:"bytes,omitempty"`   // that a link passes a second
	Counted bool     `json:"counted,omitempty"` // the clock of a suspended host counts the time that it misses, as Linux's CLOCK_BOOTTIME does
	Point   string   `json:"point,omitempty"`   // of the targets' work, at which it strikes
}

// Ends returns when the fault is healed.
func (f *Fault) Ends() time.Duration { return time.Duration(f.At + f.For) }

// BootstrapTakes bounds how long nodes may take to have a cluster once nothing strikes them. They
// wait for some election timeouts before they begin, and for more until one leads.
func (p *Plan) BootstrapTakes() time.Duration {
	return max(30*time.Second, 20*time.Duration(p.Election))
}

// Bootstrapping returns the plan of the time in which the cluster is bootstrapped.
func (p *Plan) Bootstrapping() *Plan {
	bootstrap := *p
	bootstrap.Faults, bootstrap.Safety = p.Bootstrap, 0
	for i := range p.Bootstrap {
		bootstrap.Safety = max(bootstrap.Safety, Duration(p.Bootstrap[i].Ends()))
	}
	return &bootstrap
}

// Restores reports whether the cluster is restored from a backup in the run.
func (p *Plan) Restores() bool {
	return slices.ContainsFunc(p.Faults, func(f Fault) bool { return f.Kind == Restore })
}

// Twins reports whether there may be a second process of a node's name.
func (p *Plan) Twins() bool {
	return slices.ContainsFunc(slices.Concat(p.Bootstrap, p.Faults), func(f Fault) bool { return f.Kind == Twin || f.Kind == CopiedFolder })
}

// Length returns how long the run takes in its own time.
func (p *Plan) Length() time.Duration { return time.Duration(p.Safety + p.Liveness) }

// Terms returns how a run of the plan is to be judged.
func (p *Plan) Terms() *history.Terms {
	version := 2 // the oldest format that has the run's events
	if p.Works(Alarms) {
		version = 3
	}
	return &history.Terms{
		Version: version, Seed: p.Seed, Arena: p.Arena, TTL: time.Duration(p.TTL), Margin: time.Duration(p.Margin),
		Timed: p.Timed(), FastestNode: p.fastestNode(), Available: time.Duration(p.Available), Overdue: p.overdue(), Eviction: p.eviction(), Coverage: p.Coverage,
	}
}

// NodeName returns the name of the i-th node, from 0.
func NodeName(i int) string { return "n" + strconv.Itoa(i+1) }

// ReplicaName returns the name of the i-th replica, from 0.
func ReplicaName(i int) string { return "r" + strconv.Itoa(i+1) }

func isNode(host string) bool { return strings.HasPrefix(host, "n") || host == Leader }

// HostOf returns the host that a node or a replica is on: a replica that embeds
// a node is on the node's. Every other name stays as it is.
func (p *Plan) HostOf(name string) string {
	for i := range p.Embedded {
		if name == ReplicaName(i) {
			return NodeName(i)
		}
	}
	return name
}

// EmbeddedIn returns the replica that embeds a node, "" if none does.
func (p *Plan) EmbeddedIn(node string) string {
	for i := range p.Embedded {
		if node == NodeName(i) {
			return ReplicaName(i)
		}
	}
	return ""
}

// WithEmbedded adds the replicas that are on the hosts of nodes.
func (p *Plan) WithEmbedded(hosts []string) []string {
	all := hosts
	for _, host := range hosts {
		if replica := p.EmbeddedIn(host); replica != "" {
			all = append(all[:len(all):len(all)], replica)
		}
	}
	return all
}

// Hosts returns the names of all nodes and replicas.
func (p *Plan) Hosts() []string { return append(numbered("n", p.Nodes), numbered("r", p.Replicas)...) }

// hasNode reports whether a node runs on the host of a name.
func (p *Plan) hasNode(name string) bool { return isNode(p.HostOf(name)) }

// hasReplica reports whether a replica runs on the host of a name. The leader's
// may be any node's.
func (p *Plan) hasReplica(name string) bool {
	return !isNode(name) || p.EmbeddedIn(name) != "" || name == Leader && p.Embedded > 0
}

// Link returns the name of the link from one host to another.
func Link(from, to string) string { return from + ">" + to }

// Ends returns the hosts of a link.
func Ends(link string) (from, to string, ok bool) { return strings.Cut(link, ">") }

// A Duration is written as 10s or 1m30s.
type Duration time.Duration

// String writes the duration as time.Duration does.
func (d Duration) String() string { return time.Duration(d).String() }

// MarshalText writes the duration as time.Duration does.
func (d Duration) MarshalText() ([]byte, error) { return []byte(d.String()), nil }

// UnmarshalText reads what time.ParseDuration does.
func (d *Duration) UnmarshalText(text []byte) error {
	v, err := time.ParseDuration(string(text))
	*d = Duration(v)
	return err
}
