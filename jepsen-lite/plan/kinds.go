package plan

import (
	"slices"
	"time"
)

// The arenas.
const (
	Virtual = "virtual" // the whole stack in virtual time
	Process = "process" // real processes on one host
	Fleet   = "fleet"   // the replicas of somebody's service, which have no nodes of their own
)

// Arenas are the names of the arenas that run the product.
func Arenas() []string { return []string{Virtual, Process} }

// The kinds of faults.
const (
	Partition      = "partition"       // the links that are the targets, each one way, as a>b, pass nothing
	Slow           = "slow"            // messages on the links take Delay and up to Jitter more
	Throttle       = "throttle"        // the links pass Bytes a second
	Reset          = "reset"           // the connections between the hosts of the links are reset
	HalfOpen       = "half-open"       // connections over the links end at their far end without a word to the near one, whose bytes go nowhere; new ones hang
	Kill           = "kill"            // the nodes are stopped without a clean shutdown, and started again
	KillHolder     = "kill-holder"     // likewise the replicas; they come back as other owners
	LastWill       = "last-will"       // likewise, and whatever they held is released as soon as they are dead
	KillSuccessor  = "kill-successor"  // the replicas die at Point, in the midst of a recovery
	Pause          = "pause"           // the nodes stand still, their clocks go on
	PauseHolder    = "pause-holder"    // likewise the replicas
	PauseGate      = "pause-gate"      // likewise, exactly at Point, between a gate and its acknowledgement
	PauseSuccessor = "pause-successor" // likewise, in the midst of a recovery
	Suspend        = "suspend"         // the hosts of nodes or replicas stand still; their clocks count that time when they go on if Counted says so, and stand still too if not
	Clock          = "clock"           // the clocks of nodes or replicas run at Rate
	ClockJump      = "clock-jump"      // they jump ahead by Delay
	DiskFail       = "disk-fail"       // each write to the nodes' disks fails, or only seems to
	DiskFull       = "disk-full"       // each write fails and stores nothing
	DiskSlow       = "disk-slow"       // it takes Delay more
	DiskHang       = "disk-hang"       // it waits until the fault is healed
	BitFlip        = "bit-flip"        // a bit flips in what the nodes' disks keep, while the nodes are down
	Membership     = "membership"      // the nodes are removed from the cluster and join it again with empty disks
	Transfer       = "transfer"        // leadership is handed over, to the node that is the target
	Move           = "move"            // the nodes start again at another address, and in the end at their own
	DiskLost       = "disk-lost"       // the nodes start again with empty disks, under the same flags, and take the places of their former selves
	Restore        = "restore"         // the nodes' disks are lost for good, and with them the quorum; the cluster is restored from what is left, or from a backup if nothing is
	Twin           = "twin"            // a second process of each node's name runs beside it, with an empty disk and another address
	CopiedFolder   = "copied-folder"   // likewise, with a copy of the node's folder
	LogStuck       = "log-stuck"       // nobody takes what the nodes log
	IdleClients    = "idle-clients"    // hundreds of connections to the nodes say nothing, or stop in the midst of a request
	GreedyClients  = "greedy-clients"  // clients list everything, watch everything and send the largest requests, again and again
	Descriptors    = "descriptors"     // the nodes can open no more files and connections than they have
	Memory         = "memory"          // the nodes have too little memory
	MovingFloor    = "moving-floor"    // the forgotten floor moves, as after "tenure cluster --stores-known", and then stops
	StaleCopy      = "stale-copy"      // the nodes move to another address, and their old data directories start at the old one
	MissedChange   = "missed-change"   // the node misses a membership change and then has to elect with the new members alone
	NoInbound      = "no-inbound"      // no host can connect to the node, whose own connections still work
	Unreachable    = "unreachable"     // the replicas renew their leases, but no other replica reaches their HTTP port
	AddressReused  = "address-reused"  // the replicas are killed, and an unrelated web server takes their HTTP address
	SlowDisks      = "slow-disks"      // every node's disk is slow for the whole run; see [Conditions]
	SlowLinks      = "slow-links"      // every link between nodes is slow for the whole run; see [Conditions]
)

// Names of targets that are hosts by another name when the fault strikes.
const (
	Leader = "leader" // the node that leads
	Owner  = "owner"  // the replica of a fleet that owns a key, as far as answers tell
)

// A kind says how faults of a kind are drawn and bounded, and which arenas can
// take and heal them.
type kind struct {
	name      string
	version   int // the first plan format that has it; 0 for all formats
	arenas    []string
	lasting   bool          // it is one of a plan's Conditions, and is never in its Faults
	shortest  time.Duration // that a fault must stand to mean anything
	links     bool          // the targets are links
	nodes     bool          // the targets may be nodes
	replicas  bool          // the targets may be replicas
	instant   bool          // it is over as soon as it is taken
	alone     bool          // it strikes nodes that no other fault keeps from the rest
	rare      bool          // it exists in few runs, since some checkers are off then
	exclusive bool          // it expects a healthy cluster; see Plan.Conflict
	forwards  bool          // it affects forwarding, so it needs a workload with tenants
	optIn     bool          // a seed never chooses it; Options.Kinds must name it
	downs     bool          // it keeps the nodes that it strikes from working
	bootstrap bool          // it can strike while the cluster is bootstrapped
	says      saying        // which fields of a fault count
	points    []string      // of the replica's work, at one of which it strikes; nil if it strikes at once
	draw      func(*drawing, *Fault)
}

// A saying is a set of fields of a fault.
type saying uint

const (
	saysRate saying = 1 << iota
	saysDelay
	saysJitter
	saysBytes
	saysCounted
)

func (s saying) has(field saying) bool { return s&field != 0 }

var (
	everywhere  = []string{Virtual, Process, Fleet}
	withNodes   = []string{Virtual, Process}
	onlyVirtual = []string{Virtual}
)

var kinds = []kind{
	{name: Partition, arenas: everywhere, bootstrap: true, shortest: 200 * time.Millisecond, links: true, draw: (*drawing).partition},
	{name: Slow, arenas: everywhere, bootstrap: true, shortest: 200 * time.Millisecond, links: true, says: saysDelay | saysJitter, draw: (*drawing).slow},
	{name: Throttle, arenas: everywhere, shortest: 200 * time.Millisecond, links: true, says: saysBytes, draw: (*drawing).throttle},
	{name: Reset, arenas: everywhere, links: true, instant: true, draw: (*drawing).partition},
	{name: HalfOpen, arenas: everywhere, shortest: 200 * time.Millisecond, links: true, draw: (*drawing).partition},
	{name: Kill, arenas: withNodes, bootstrap: true, shortest: 100 * time.Millisecond, nodes: true, downs: true, draw: (*drawing).majority},
	{name: KillHolder, arenas: everywhere, shortest: 100 * time.Millisecond, replicas: true, draw: (*drawing).replica},
	{name: LastWill, arenas: withNodes, shortest: 100 * time.Millisecond, replicas: true, draw: (*drawing).replica},
	{name: KillSuccessor, arenas: withNodes, shortest: 100 * time.Millisecond, replicas: true, points: recovering, draw: (*drawing).atRecovery},
	{name: Pause, arenas: withNodes, bootstrap: true, shortest: 50 * time.Millisecond, nodes: true, downs: true, draw: (*drawing).majority},
	{name: PauseHolder, arenas: everywhere, shortest: 50 * time.Millisecond, replicas: true, draw: (*drawing).replica},
	{name: PauseGate, arenas: withNodes, shortest: 50 * time.Millisecond, replicas: true, points: writing, draw: (*drawing).atGate},
	{name: PauseSuccessor, arenas: withNodes, shortest: 50 * time.Millisecond, replicas: true, points: recovering, draw: (*drawing).atRecovery},
	{name: Suspend, arenas: onlyVirtual, shortest: 50 * time.Millisecond, nodes: true, replicas: true, downs: true, says: saysCounted, draw: (*drawing).suspend},
	{name: Clock, arenas: withNodes, shortest: 100 * time.Millisecond, nodes: true, replicas: true, says: saysRate, draw: (*drawing).clock},
	{name: ClockJump, arenas: onlyVirtual, nodes: true, replicas: true, instant: true, says: saysDelay, draw: (*drawing).jump},
	{name: DiskFail, arenas: onlyVirtual, shortest: 200 * time.Millisecond, nodes: true, downs: true, draw: (*drawing).majority},
	{name: DiskSlow, arenas: onlyVirtual, shortest: 200 * time.Millisecond, nodes: true, says: saysDelay, draw: (*drawing).diskSlow},
	{name: DiskHang, arenas: onlyVirtual, shortest: 200 * time.Millisecond, nodes: true, downs: true, draw: (*drawing).majority},
	{name: BitFlip, arenas: onlyVirtual, shortest: 200 * time.Millisecond, nodes: true, downs: true, draw: (*drawing).minority},
	{name: Membership, arenas: withNodes, shortest: 200 * time.Millisecond, nodes: true, downs: true, draw: (*drawing).node},
	{name: Transfer, arenas: withNodes, nodes: true, instant: true, draw: (*drawing).node},
	{name: Move, arenas: withNodes, shortest: 200 * time.Millisecond, nodes: true, downs: true, draw: (*drawing).minority},
	{name: DiskLost, arenas: withNodes, shortest: 200 * time.Millisecond, nodes: true, downs: true, bootstrap: true, draw: (*drawing).node},
	{name: Twin, arenas: withNodes, alone: true, shortest: 200 * time.Millisecond, nodes: true, bootstrap: true, draw: (*drawing).node},
	{name: Restore, arenas: onlyVirtual, rare: true, shortest: 200 * time.Millisecond, nodes: true, downs: true, draw: (*drawing).quorum},
	{name: CopiedFolder, arenas: withNodes, alone: true, shortest: 200 * time.Millisecond, nodes: true, draw: (*drawing).node},
	{name: LogStuck, arenas: withNodes, shortest: 200 * time.Millisecond, nodes: true, draw: (*drawing).majority},
	{name: IdleClients, arenas: withNodes, shortest: 200 * time.Millisecond, nodes: true, draw: (*drawing).majority},
	{name: GreedyClients, arenas: withNodes, shortest: 200 * time.Millisecond, nodes: true, draw: (*drawing).majority},
	{name: Descriptors, arenas: withNodes, shortest: 200 * time.Millisecond, nodes: true, draw: (*drawing).majority},
	{name: Memory, arenas: withNodes, shortest: 200 * time.Millisecond, nodes: true, downs: true, draw: (*drawing).majority},
	{name: MovingFloor, arenas: withNodes, shortest: 4 * time.Second, nodes: true, draw: (*drawing).leader},
	{name: StaleCopy, arenas: onlyVirtual, alone: true, exclusive: true, shortest: 5 * time.Second, nodes: true, draw: (*drawing).majority},
	{name: MissedChange, arenas: onlyVirtual, alone: true, exclusive: true, shortest: 5 * time.Second, nodes: true, draw: (*drawing).node},
	{name: Unreachable, arenas: withNodes, forwards: true, shortest: 3 * time.Second, replicas: true, draw: (*drawing).replica},
	{name: AddressReused, arenas: withNodes, forwards: true, shortest: time.Second, replicas: true, draw: (*drawing).replica},
	{name: NoInbound, version: 3, arenas: onlyVirtual, alone: true, exclusive: true, shortest: 6 * time.Second, nodes: true, draw: (*drawing).leaderOrNode},
	{name: DiskFull, arenas: onlyVirtual, optIn: true, shortest: 200 * time.Millisecond, nodes: true, downs: true, draw: (*drawing).majority},
	{name: SlowDisks, version: 4, arenas: onlyVirtual, optIn: true, lasting: true},
	{name: SlowLinks, version: 4, arenas: onlyVirtual, optIn: true, lasting: true},
}

// Kinds returns the names of all kinds of faults.
func Kinds() []string { return named(func(kind) bool { return true }) }

// KindsOf returns the names of the kinds that an arena can take and heal.
func KindsOf(arena string) []string {
	return named(func(k kind) bool { return slices.Contains(k.arenas, arena) })
}

func named(these func(kind) bool) []string {
	var names []string
	for _, k := range kinds {
		if these(k) {
			names = append(names, k.name)
		}
	}
	return names
}

func kindOf(name string) (kind, bool) {
	i := slices.IndexFunc(kinds, func(k kind) bool { return k.name == name })
	if i < 0 {
		return kind{}, false
	}
	return kinds[i], true
}

// The points of a replica's work at which a fault can be made to strike. A
// fault of such a kind waits, from its At on, until its target comes to the
// point; it stands for its For from then on, or until the safety phase ends.
const (
	BeforeWrite = "before-write" // the first gate of a write has passed, and nothing is written
	AfterWrite  = "after-write"  // what was written is durable, and the second gate is not asked yet
	BeforeAck   = "before-ack"   // the second gate has passed, and nothing is acknowledged
	Acquired    = "acquired"     // a successor has its tenure, and has sealed nothing
	Sealed      = "sealed"       // a successor has sealed the epochs below its own, and read nothing
	Copied      = "copied"       // a successor has read the newest copy, and not published its own
)

var (
	writing    = []string{BeforeWrite, AfterWrite, BeforeAck}
	recovering = []string{Acquired, Sealed, Copied}
)

// OfLinks reports whether the fault strikes what passes between hosts.
func (f *Fault) OfLinks() bool {
	k, _ := kindOf(f.Kind)
	return k.links
}

// Conflict reports whether two faults must not be active together: one checks a
// guarantee that needs an otherwise healthy cluster, and the other disturbs it.
// Under [Conditions], any two faults conflict.
func (p *Plan) Conflict(a, b *Fault) bool {
	ka, _ := kindOf(a.Kind)
	kb, _ := kindOf(b.Kind)
	return p.Conditions.Any() || ka.exclusive && p.disturbs(kb, b) || kb.exclusive && p.disturbs(ka, a)
}

// disturbs reports whether a fault affects nodes or links.
func (p *Plan) disturbs(k kind, f *Fault) bool { return k.links || k.nodes || p.downs(k, f) }

// Waits reports whether the fault waits for its target to come to a point.
func (f *Fault) Waits() bool { return f.Point != "" }

func (d *drawing) atGate(f *Fault) {
	d.replica(f)
	f.Point = writing[d.rng.IntN(len(writing))]
}

func (d *drawing) atRecovery(f *Fault) {
	d.replica(f)
	f.Point = recovering[d.rng.IntN(len(recovering))]
}
