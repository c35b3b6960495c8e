package fleet

import (
	"context"
	"errors"
	"time"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
)

// A workload is what the replicas do during a run: they serve [requests], or they are a [worker].
// It decides what it means that a key is served, taken over and verified.
type workload interface {
	traffic

	// started is called before each start of a replica.
	started(r Replica)
	// study checks before the first fault that the program fits the configuration.
	study(ctx context.Context) error
	// traits returns what study has found.
	traits() traits
	// describe completes the history's first line, and records what the workload leaves untested.
	describe(terms *history.Terms)
	// carry runs the plan's scenarios and random faults, and then checks the recovery.
	carry(ctx context.Context, a *Arena, p *plan.Plan) error
	// close stops the recording. It can be called repeatedly.
	close()

	// play runs the attempt's scenario.
	play(ctx context.Context, t *attempt) error
	// ownedBy returns the keys that a replica seemed to own when they were last served.
	ownedBy(r Replica, keys []string) []string
	// stalled returns the keys that wait for the victim of a fault.
	stalled(ctx context.Context, t *attempt) []string
	// awaitServed waits until every key is served. A key without an owner goes to first, if possible.
	awaitServed(ctx context.Context, m *aimer, keys []string, first Replica) error
	// awaitTakeover waits until other replicas than the victim serve the keys.
	awaitTakeover(ctx context.Context, t *attempt, keys []string, limit time.Duration) error
	// watchRivals gives a second owner the time to show. It returns [errNotOwner] if nothing tells
	// whether the victim is an owner.
	watchRivals(ctx context.Context) error
	// verify records the state of the keys after a scenario.
	verify(ctx context.Context, m *aimer, keys []string, first Replica) error
	// writeUnsynced returns when a power failure can show a missing sync. The result is false if a
	// flush may have saved all data.
	writeUnsynced(ctx context.Context, t *attempt) (exposed bool)
}

// traffic is the part of a [workload] that sends requests to the replicas.
type traffic interface {
	// keys returns the keys that can get requests.
	keys() []string
	write(ctx context.Context, r Replica, key string) (Ack, error)
	read(ctx context.Context, r Replica, key string) (Ack, error)
	balance(first Replica, total *impact) request
	readEverywhere(ctx context.Context, m *aimer, keys []string, replicas []Replica)
	// queue sends requests that wait for a paused replica.
	queue(r Replica)
	// responds reports whether a replica serves a request within a short time.
	responds(r Replica) bool
	// keyIn returns the key of a write in flight whose value is in a message, or "".
	keyIn(message []byte) string
	// valuesIn returns the values of writes that are in a message, also of those that have returned.
	valuesIn(message []byte) []uint64
}

// traits say what a [workload] shows of the program.
type traits struct {
	lists      bool // it can be read
	epochs     bool // its responses report the epoch
	readEpochs bool // those to reads do too
	owners     bool // they also name the owner
	exclusive  bool // only a key's owner serves it, or responses name the owner
	listens    bool // a replica that runs can be expected to listen
	paced      bool // its scenarios take about the time that the plan estimates
	redials    bool // Its replicas keep opening connections, even without a fault.
}

// scripts has the scenarios as they run unless a workload has its own form.
var scripts = map[string]func(*attempt, context.Context) error{
	plan.LateWrite:     (*attempt).lateWrite,
	plan.Overlap:       (*attempt).overlap,
	plan.LateRenewal:   (*attempt).lateRenewal,
	plan.Crash:         (*attempt).crash,
	plan.LostResponse:  (*attempt).lostResponse,
	plan.LostSession:   (*attempt).lostSession,
	plan.Command:       (*attempt).runCommand,
	plan.ServerRestart: (*attempt).restartServers,
	plan.AcquireCrash:  (*attempt).killInAcquire,
	plan.ServerOutage:  func(t *attempt, ctx context.Context) error { return t.stopServers(ctx, func() {}) },
}

// noTraffic is the traffic of a workload that gets no requests. It has no keys to send them for.
type noTraffic struct{}

func (noTraffic) keys() []string { return nil }
func (noTraffic) write(context.Context, Replica, string) (Ack, error) {
	return Ack{}, errors.ErrUnsupported
}
func (noTraffic) read(context.Context, Replica, string) (Ack, error) {
	return Ack{}, errors.ErrUnsupported
}
func (n noTraffic) balance(Replica, *impact) request                          { return n.write }
func (noTraffic) readEverywhere(context.Context, *aimer, []string, []Replica) {}
func (noTraffic) queue(Replica)                                               {}
func (noTraffic) responds(Replica) bool                                       { return false }
func (noTraffic) valuesIn([]byte) []uint64                                    { return nil }
func (noTraffic) keyIn([]byte) string                                         { return "" }
