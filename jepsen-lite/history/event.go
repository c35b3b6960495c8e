package history

import (
	"errors"
	"fmt"
	"slices"
	"time"
)

// A Kind says what an [Event] reports.
type Kind string

// The kinds of events.
const (
	Run      Kind = "run"      // the first line: Terms says how to judge the run
	Phase    Kind = "phase"    // a phase begins: F is one of the Phase constants
	Invoke   Kind = "invoke"   // an operation begins
	OK       Kind = "ok"       // an operation was applied
	Fail     Kind = "fail"     // an operation had no effect and will have none
	Info     Kind = "info"     // an operation's outcome is unknown
	Hold     Kind = "hold"     // a holder took an answer as a grant: Sent and Fence, on the common clock
	Gate     Kind = "gate"     // a gate of a holder passed: N is 1 before the work, 2 after it, 0 for a bare look
	Ack      Kind = "ack"      // a holder acknowledged the write Value to its caller
	Stop     Kind = "stop"     // a holder stopped by itself or was told so: Msg says why
	Fault    Kind = "fault"    // a fault was taken and its probe confirmed it: F is the fault's kind
	Heal     Kind = "heal"     // the fault of the same ID was healed and its probe confirmed that
	Leader   Kind = "leader"   // Node leads in Term
	Snapshot Kind = "snapshot" // Node installed a snapshot up to Index
	Log      Kind = "log"      // a command of the committed log: F, Index, Term, Pos
	Watch    Kind = "watch"    // a watch of all keys on Node told Client an event, began, or stood to the end: F, Index, Key, Epoch, Owner
	Sum      Kind = "sum"      // Node's state at Index has the checksum Sum
	Breach   Kind = "breach"   // Node did what no node may, whatever strikes it: Msg says what
	Leak     Kind = "leak"     // N of F were left when everything had been closed
	Serve    Kind = "serve"    // a replica of a fleet opens, closes or has closed a tenant: F is one of the constants below
	Alarm    Kind = "alarm"    // F is [Scheduled] or [Ran]; Until is the work's time and Reading the present, as Unix times on the owner's wall clock
	Work     Kind = "work"     // Node printed the line Msg between Sent and T, which shows work on Key, or on the job Req
	Note     Kind = "note"     // a remark for people
	End      Kind = "end"      // the last line of a run that was not cut off
)

// The functions of operations.
const (
	Acquire = "acquire"
	Renew   = "renew"
	Release = "release"
	Forget  = "forget"
	Get     = "get"     // a linearizable read
	Owner   = "owner"   // a local lookup: may be old, never false
	Write   = "write"   // through the gate, to the durable copy of the writer's own epoch
	Read    = "read"    // of the reader's own copy
	Recover = "recover" // seal all epochs below, read the newest copy, publish it under the own epoch
	Erase   = "erase"   // seal all epochs below and remove their copies
	Delete  = "delete"  // a client's request to delete an on-demand tenant

	// Of a client of a fleet that is looked at from outside only.
	Put  = "put"  // a write through some replica: its answer says who acknowledged it, and the epoch if it is told
	List = "list" // a read through some replica of all that was written to the key
)

// Commands are the functions that change the store.
var Commands = []string{Acquire, Renew, Release, Forget}

var (
	logged     = append(slices.Clip(Commands), Cluster)
	operations = append(slices.Clip(Commands), Get, Owner, Write, Read, Recover, Erase, Delete, Put, List)
)

// The phases of a run.
const (
	PhaseSafety   = "safety"   // faults come and go
	PhaseLiveness = "liveness" // everything is healed and must work again
)

// What F says of a log command that administers the cluster, and of watch
// events. A log command that is an operation has the operation's function.
const (
	Cluster   = "cluster"
	Granted   = "granted"
	Released  = "released"
	Forgotten = "forgotten"
	Missed    = "missed" // the watch missed changes up to Index
	Began     = "began"  // the watch is to tell every change after Index, and maybe some before
	Stood     = "stood"  // the watch still stood when everything was quiet, and had had its time to tell all up to Index
)

// The states of the forgotten floor.
const (
	FloorMoving  = "moving"  // a released and forgotten key loses its record and raises the floor
	FloorStopped = "stopped" // such a key keeps its record
)

// newestVersion is the newest history format. Version 2 adds the floor's state
// and on-demand tenants, version 3 adds alarms, version 4 adds models, version 5 adds
// [Terms.Once] and [LeftDown], version 6 adds rollouts, [Inconclusive] and the other notes about a run,
// version 7 adds [Terms.Started] and [Work], version 8 adds [Delivered], [Overloaded] and [Terms.Done],
// and version 9 adds restarts of servers, and pauses whose Req names the job that they hold open.
const newestVersion = 9

// These limit what the lines of a worker prove.
const (
	SteadyLines     = 3                      // a key with so many before the first fault must be worked on until the end
	ShortestOverlap = 200 * time.Millisecond // a shorter one can consist of late lines
)

// Stall is the fault that no plan asked for: the host lets a process wait for its
// turn, or for its disk. What happens meanwhile has a cause.
const Stall = "stall"

// What F says of a [Note] about an aimed scenario.
const (
	TakenOver   = "taken-over"   // another replica took over Key, which Node had served at Epoch
	Achieved    = "achieved"     // a required scenario had its takeover, and its keys were read; Msg is its name
	NotAchieved = "not-achieved" // Msg says what was not tested, and why
	Untested    = "untested"     // Msg names a check or a scenario that the configuration leaves out, and what would enable it
)

// Delivered is the F of a [Note] about Node, which had served Key at Epoch. Its messages to the store were
// held from Sent on, and it was killed. They arrived at Until, and Node stayed down until T.
// Values has what the other replicas sent to the store meanwhile.
const Delivered = "delivered"

// Done is the F of a [Work] event whose line shows the end of the job Req.
const Done = "done"

// What F says of a [Note] about the run of a service.
const (
	Exited       = "exited"       // Node exited although it was not stopped; Msg is its status
	Measured     = "measured"     // Msg says what a deployment cost, or that Node had to be killed
	Bypassed     = "bypassed"     // messages bypassed the fault of the same ID, so it does not count
	Inconclusive = "inconclusive" // Msg says why the run cannot be valid
	Overloaded   = "overloaded"   // Msg says how the machine was overloaded, which can explain an unknown verdict
)

// NoConnection is the Msg of a [Heal] if no connection used the fault's links, or if a rollout could not
// stop its replica. Reports omit such a fault.
const NoConnection = "no connection"

// SlowScenarios starts the Msg of a [NotAchieved] note if the scenarios took over twice their planned time.
const SlowScenarios = "short races: "

// What Msg says of the kills at the end of a run of [ModelLater].
const (
	LeftDown   = "left-down"  // the other replicas must run the pending work of one that is not restarted
	Unattended = "unattended" // all replicas restart, and must run the pending work without requests
)

// The models of a service's keys, which say what a [Put] does and what a [List] returns.
const (
	ModelSet      = "set"      // a write adds its value, and a read returns all values
	ModelRegister = "register" // a write replaces the value, and a read returns it
	ModelCounter  = "counter"  // a write adds 1, and a read returns the sum
	ModelLater    = "later"    // a write schedules work, and a read returns the values whose work has run
)

// Models returns the names of the models.
func Models() []string { return []string{ModelSet, ModelRegister, ModelCounter, ModelLater} }

// What F says of a tenant of a fleet.
const (
	Opened  = "opened"  // it is opened from now on
	Closing = "closing" // it is closed from now on
	Closed  = "closed"  // it is closed
)

// What F says of the work that an [Alarm] event is about.
const (
	Scheduled = "scheduled" // a request that scheduled it was acknowledged
	Ran       = "ran"       // the tenant's alarm ran it
)

// What Err says of a completion that is not ok.
const (
	Held        = "held"
	Lost        = "lost"
	Unavailable = "unavailable"
	Invalid     = "invalid"
	Fenced      = "fenced"
)

// An Event is one line of a history. Which fields count depends on Kind;
// fields that are zero are left out of the line.
type Event struct {
	T    time.Duration `json:"t"` // since the start of the run, on the common clock, in ns
	Kind Kind          `json:"kind"`
	F    string        `json:"f,omitempty"`  // what is done: a function, or a fault's kind
	ID   uint64        `json:"id,omitempty"` // pairs an invocation with its completion, a fault with its heal

	Node   string `json:"node,omitempty"`   // that was asked, or that the event is about
	Client string `json:"client,omitempty"` // the replica or reader that acts

	Key   string        `json:"key,omitempty"`
	Owner string        `json:"owner,omitempty"` // who asks; in a read's answer, log and watch: whose tenure it is
	Epoch uint64        `json:"epoch,omitempty"` // of the tenure that is asked for, granted or reported
	Req   string        `json:"req,omitempty"`   // request id
	TTL   time.Duration `json:"ttl,omitempty"`   // asked for; in an answer: the one that holds
	Next  string        `json:"next,omitempty"`  // to whom a release hands the key over, under Req and TTL
	Wait  time.Duration `json:"wait,omitempty"`  // how long an acquire may wait in the queue

	// What an answer tells of the record.
	Forgotten uint64 `json:"forgotten,omitempty"` // forgotten epoch
	Holder    string `json:"holder,omitempty"`    // owner of the record in a refusal
	Held      bool   `json:"held,omitempty"`      // a tenure stands
	Expired   bool   `json:"expired,omitempty"`   // its TTL has passed in the answering node's judgement

	// Age is how old a local lookup says that it is, negative if it can't say.
	Age time.Duration `json:"age,omitempty"`

	Index  uint64 `json:"index,omitempty"`  // of the log entry
	Term   uint64 `json:"term,omitempty"`   // of the log entry, or of the leader
	Pos    int    `json:"pos,omitempty"`    // of the command in its log entry, from 0
	Number uint64 `json:"number,omitempty"` // of a logged command that names its tenure by it: the n-th that was ever granted
	Forget bool   `json:"forget,omitempty"` // a release that also forgets, or an acquire whose tenure is forgotten with its end

	// Floor is the state in which a logged cluster command puts the forgotten floor:
	// [FloorStopped], [FloorMoving], or "" for no change. The floor starts out moving.
	Floor string `json:"floor,omitempty"`

	// Evidence of a logged acquire: what its proposer saw expire.
	SeenEpoch uint64 `json:"seen_epoch,omitempty"`
	SeenIndex uint64 `json:"seen_index,omitempty"`
	// Stored is when the first disk was about to store a logged command: its
	// entry was made before. 0 if that is not known.
	Stored time.Duration `json:"stored,omitempty"`

	Sent  time.Duration `json:"sent,omitempty"`  // when the request of this grant was sent
	Fence time.Duration `json:"fence,omitempty"` // when the holder stops by itself, 0 if nobody can tell
	// The same on the holder's own clock, where the arena knows it: what a
	// gate compared, and with what.
	Reading time.Duration `json:"reading,omitempty"` // the clock at this event
	Until   time.Duration `json:"until,omitempty"`   // the fence
	N       int           `json:"n,omitempty"`       // which gate; how many were left

	Value  uint64 `json:"value,omitempty"`  // of a write, its gates and its ack: unique for its key
	Values Set    `json:"values,omitempty"` // what a read, a recovery or a list found
	Twice  Set    `json:"twice,omitempty"`  // of them, what a list found more than once
	Copy   uint64 `json:"copy,omitempty"`   // epoch of the copy that was read, 0 for none
	Sealed uint64 `json:"sealed,omitempty"` // the seal that a write found when it looked, 0 if that is not known

	Targets []string `json:"targets,omitempty"` // of a fault: nodes, replicas or directed links as a>b
	Rate    float64  `json:"rate,omitempty"`    // of a clock, against true time
	Sum     string   `json:"sum,omitempty"`     // checksum of a state

	Err string `json:"err,omitempty"` // why not ok
	Msg string `json:"msg,omitempty"` // for people

	Terms *Terms `json:"terms,omitempty"` // of the run event

	Line int `json:"-"` // where it stands in the file, from 1
}

// Terms say how a run is to be judged. They stand in its first line, so that a
// history can be checked without anything else.
type Terms struct {
	Version int    `json:"version,omitempty"` // of the format; 0 means 1
	Seed    uint64 `json:"seed"`
	Arena   string `json:"arena"`
	Commit  string `json:"commit,omitempty"` // of the product under test
	Replay  string `json:"replay,omitempty"` // the command that runs the plan again

	// Started is the time of day at which a service's run began, so that its events can be found in logs.
	Started time.Time `json:"started,omitzero"`

	TTL    time.Duration `json:"ttl,omitempty"`    // that most of the run's tenures have
	Margin time.Duration `json:"margin,omitempty"` // that most of its holders keep

	// Timed says that claim A is tested: all clocks keep their rates within
	// the margin. Where it is false the run has faults beyond the margin, and
	// held intervals may overlap without any fault of the product.
	Timed bool `json:"timed"`
	// ClockError bounds how far the instants of two hosts in this history may
	// be apart. Zero where all were read on one clock.
	ClockError time.Duration `json:"clock_error,omitempty"`
	// FastestNode bounds the rate of every node's clock against true time.
	// Zero is 1.
	FastestNode float64 `json:"fastest_node,omitempty"`

	// Available is how soon after the start of the liveness phase every key
	// must have an owner again.
	Available time.Duration `json:"available,omitempty"`
	// Overdue is how long after its TTL a dead holder's key may still be held.
	// Zero where faults can hold that up for any time.
	Overdue time.Duration `json:"overdue,omitempty"`
	// Eviction is how soon an unreachable replica must give up its tenants.
	// Zero where other faults can delay that.
	Eviction time.Duration `json:"eviction,omitempty"`
	// Coverage is what the plan calls for: at least so many of each. The names
	// are those of package check's coverage table.
	Coverage map[string]int `json:"coverage,omitempty"`
	// Tells is what the arena writes down. A checker that needs more is
	// skipped; one that needs this and finds nothing says unknown.
	Tells []string `json:"tells,omitempty"`
	// Off is what was asked for and can't be done to what is under test: kinds
	// of faults, each with the reason.
	Off map[string]string `json:"off,omitempty"`

	// Model is that of a service's keys. Empty means [ModelSet].
	Model string `json:"model,omitempty"`
	// Delay is how long after its write the work of [ModelLater] is due.
	Delay time.Duration `json:"delay,omitempty"`
	// Once says that the work of [ModelLater], or a worker's job, must not run twice.
	Once bool `json:"once,omitempty"`
	// Done says that a worker's lines show the start and the end of each job, and that jobs must not overlap.
	Done bool `json:"done,omitempty"`
	// Period is the usual time between two [Work] events of a key, before the first fault.
	Period time.Duration `json:"period,omitempty"`
}

// What an arena can tell.
const (
	TellsOps   = "ops"   // invocations and completions of the store
	TellsGates = "gates" // hold, gate, ack and stop events
	TellsData  = "data"  // writes, reads and recoveries of the durable layer, or what a fleet has of a key
	TellsLog   = "log"   // the committed log
	TellsWatch = "watch" // what watches reported
	TellsSums  = "sums"  // checksums of the nodes' states
	TellsLeaks = "leaks" // what was left at the end

	TellsEpochs  = "epochs"  // under which epochs owners were granted keys, or answered for them
	TellsTenants = "tenants" // which replica of a fleet has which tenant open
	TellsDemand  = "demand"  // sleeps and deletions of on-demand tenants
	TellsAlarms  = "alarms"  // work that tenants scheduled and ran
	TellsWork    = "work"    // the lines of a worker
)

var tellable = []string{
	TellsOps, TellsGates, TellsData, TellsLog, TellsWatch, TellsSums, TellsLeaks, TellsEpochs, TellsTenants, TellsDemand, TellsLists, TellsAlarms, TellsWork,
}

// Tell reports whether the arena writes down what.
func (t *Terms) Tell(what string) bool {
	return slices.Contains(t.Tells, what) || what == TellsData && slices.Contains(t.Tells, TellsLists)
}

// Fastest returns the bound of the rates of nodes' clocks, at least 1.
func (t *Terms) Fastest() float64 { return max(1, t.FastestNode) }

func (t *Terms) validate() error {
	switch {
	case t.Version < 0 || t.Version > newestVersion:
		return fmt.Errorf("format version %d is not supported (the newest is %d): use a newer jepsen-lite", t.Version, newestVersion)
	case t.Model != "" && !slices.Contains(Models(), t.Model):
		return oneOf("model", t.Model, Models()...)
	case t.Delay < 0:
		return fmt.Errorf("delay %d must not be negative", t.Delay)
	case t.Period < 0:
		return fmt.Errorf("period %d must not be negative", t.Period)
	case t.ClockError < 0:
		return fmt.Errorf("clock_error %d must not be negative", t.ClockError)
	case t.Available < 0:
		return fmt.Errorf("available %d must not be negative", t.Available)
	case t.Eviction < 0:
		return fmt.Errorf("eviction %d must not be negative", t.Eviction)
	case t.Overdue < 0:
		return fmt.Errorf("overdue %d must not be negative", t.Overdue)
	case t.FastestNode < 0 || t.FastestNode > 100:
		return fmt.Errorf("fastest_node %v must be from 0 to 100", t.FastestNode)
	}
	for _, what := range t.Tells {
		if !slices.Contains(tellable, what) {
			return fmt.Errorf("tells %q must be one of %q", what, tellable)
		}
	}
	return nil
}

// validate reports an event that lacks what its kind must say.
func (e *Event) validate() error {
	if e.T < 0 {
		return fmt.Errorf("t %d must not be negative", e.T)
	}
	check, known := checks[e.Kind]
	if !known {
		return fmt.Errorf("unknown kind %q", e.Kind)
	}
	if check == nil {
		return nil
	}
	if err := check(e); err != nil {
		return fmt.Errorf("%s event: %w", e.Kind, err)
	}
	return nil
}

// checks are the rules of each kind. A completion repeats what its invocation
// said, so that a line read alone makes sense; the invocation's counts.
var checks = map[Kind]func(*Event) error{
	Run: func(e *Event) error {
		if e.Terms == nil {
			return errors.New("terms are missing")
		}
		return e.Terms.validate()
	},
	Phase:    func(e *Event) error { return oneOf("f", e.F, PhaseSafety, PhaseLiveness) },
	Invoke:   (*Event).validateOperation,
	OK:       func(e *Event) error { return need("id", e.ID != 0) },
	Fail:     func(e *Event) error { return errors.Join(need("id", e.ID != 0), need("err", e.Err != "")) },
	Info:     func(e *Event) error { return need("id", e.ID != 0) },
	Hold:     (*Event).validateTenure,
	Gate:     func(e *Event) error { return errors.Join(e.validateTenure(), within("n", e.N, 0, 2)) },
	Ack:      func(e *Event) error { return errors.Join(e.validateTenure(), need("value", e.Value != 0)) },
	Stop:     (*Event).validateTenure,
	Fault:    func(e *Event) error { return errors.Join(need("f", e.F != ""), need("id", e.ID != 0)) },
	Heal:     func(e *Event) error { return need("id", e.ID != 0) },
	Leader:   func(e *Event) error { return errors.Join(need("node", e.Node != ""), need("term", e.Term != 0)) },
	Snapshot: func(e *Event) error { return errors.Join(need("node", e.Node != ""), need("index", e.Index != 0)) },
	Log: func(e *Event) error {
		named := e.F == Cluster || e.Number != 0 || e.Key != "" && e.Owner != ""
		return errors.Join(need("index", e.Index != 0), need("key and owner, or number", named),
			oneOf("f", e.F, logged...), oneOf("floor", e.Floor, "", FloorMoving, FloorStopped))
	},
	Watch: func(e *Event) error {
		index := e.Index != 0 || e.F == Began || e.F == Stood // of a node that has applied nothing yet
		return errors.Join(need("client", e.Client != ""), need("node", e.Node != ""), need("index", index),
			oneOf("f", e.F, Granted, Released, Forgotten, Missed, Began, Stood))
	},
	Sum: func(e *Event) error {
		return errors.Join(need("node", e.Node != ""), need("index", e.Index != 0), need("sum", e.Sum != ""))
	},
	Breach: func(e *Event) error { return errors.Join(need("node", e.Node != ""), need("msg", e.Msg != "")) },
	Leak:   func(e *Event) error { return errors.Join(need("f", e.F != ""), within("n", e.N, 0, 1<<30)) },
	Serve: func(e *Event) error {
		return errors.Join(e.validateTenure(), oneOf("f", e.F, Opened, Closing, Closed))
	},
	Alarm: func(e *Event) error {
		return errors.Join(e.validateTenure(), oneOf("f", e.F, Scheduled, Ran), need("reading", e.Reading > 0), need("until", e.Until > 0))
	},
	Work: func(e *Event) error { return errors.Join(need("node", e.Node != ""), need("key", e.Key != "")) },
	Note: nil,
	End:  nil,
}

func (e *Event) validateOperation() error {
	err := errors.Join(need("id", e.ID != 0), need("key", e.Key != ""),
		oneOf("f", e.F, operations...))
	switch e.F {
	case Acquire:
		err = errors.Join(err, need("owner", e.Owner != ""), need("req", e.Req != ""), need("ttl", e.TTL > 0))
	case Renew:
		err = errors.Join(err, e.validateTenure(), need("ttl", e.TTL > 0))
	case Forget, Read, Recover, Erase:
		err = errors.Join(err, e.validateTenure())
	case Release:
		err = errors.Join(err, need("owner", e.Owner != ""), need("epoch or req", (e.Epoch != 0) != (e.Req != "" && e.Next == "")))
	case Write:
		err = errors.Join(err, e.validateTenure(), need("value", e.Value != 0))
	case Put:
		err = errors.Join(err, need("node", e.Node != ""), need("value", e.Value != 0))
	}
	return err
}

func (e *Event) validateTenure() error {
	return errors.Join(need("key", e.Key != ""), need("owner", e.Owner != ""), need("epoch", e.Epoch != 0))
}

func need(field string, there bool) error {
	if !there {
		return fmt.Errorf("%s is missing", field)
	}
	return nil
}

func oneOf(field, value string, allowed ...string) error {
	if !slices.Contains(allowed, value) {
		return fmt.Errorf("%s %q must be one of %q", field, value, allowed)
	}
	return nil
}

func within(field string, value, low, high int) error {
	if value < low || value > high {
		return fmt.Errorf("%s %d must be from %d to %d", field, value, low, high)
	}
	return nil
}
