package fleet

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
)

// This file has the scenarios that disturb a replica while it asks a server for its lock. A replica
// that is held between a grant and its first line starts late, even if it is correct. The scenarios
// therefore hold a replica only while another one has the lock, and only late-grant delivers a held response.

const (
	errNoJob     = inapplicable("no job ran long enough for the other replicas to be held meanwhile")
	errNoWaiter  = inapplicable("no waiting replica sent a request through a relay")
	errNoGrant   = inapplicable("no waiting replica got the lock through a relay when a job ended")
	errNoRival   = inapplicable("no job ran while the messages were held")
	errHandshake = inapplicable("the replicas seem to connect for each acquire, so the kill may have hit only a handshake")
	errHavePeers = inapplicable("the replicas connect to each other, and may not survive a kill of all of them")
)

// A blockade holds the messages between some replicas and all servers. Unlike other partitions, it
// begins and ends without a probe, and so at an exact time.
type blockade struct {
	t                   *attempt
	replicas, servers   []string
	requests, responses *trap
}

// block begins a blockade, which lasts until the attempt's faults are healed. The history has only the
// requests' direction, because a partition of the responses would excuse the replicas' next jobs.
func (t *attempt) block(replicas ...Replica) *blockade {
	b := &blockade{t: t, replicas: names(replicas), servers: slices.Sorted(maps.Keys(t.cfg.Relays))}
	t.noteUntilHealed(plan.Partition, links(b.replicas, b.servers))
	b.requests = t.withhold(links(b.replicas, b.servers))
	b.responses = t.withhold(links(b.servers, b.replicas))
	return b
}

func (t *attempt) withhold(links []string) *trap {
	tr := t.setTrap(links)
	tr.close()
	return tr
}

// noteUntilHealed records a fault that has no heal of its own.
func (t *attempt) noteUntilHealed(kind string, links []string) {
	t.healOnce(t.record(kind, links), func(context.Context) error { return nil })
}

// lose drops the held messages by resetting their connections. If resets are not selected, the messages
// arrive at the end of the blockade, and the history excuses the jobs that they start.
func (b *blockade) lose() {
	t := b.t
	if !t.may(plan.Reset) && t.scenario != plan.LateGrant {
		t.noteUntilHealed(plan.Partition, links(b.servers, b.replicas))
		return
	}
	t.noteUntilHealed(plan.Reset, links(b.replicas, b.servers))
	for _, link := range links(b.replicas, b.servers) {
		replica, server, _ := plan.Ends(link)
		t.fleet.relays.Disconnect(replica, server, nil)
	}
}

// runningJob waits for a job that still runs at the given age, and makes its replica the victim.
// If that job ends earlier, any later one will do.
func (w *worker) runningJob(ctx context.Context, t *attempt, age time.Duration) (job history.Event, found bool) {
	first := w.lastStart()
	found = until(ctx, age+2*t.ttl, func() bool {
		job = w.lastStart()
		if job.T != first.T {
			age = 0
		}
		return w.isRunning(job) && w.rec.now()-job.T >= max(age, pollTime)
	})
	t.aimAt(t.fleet.named(job.Node))
	return job, found
}

// blockWaiters blocks the other replicas during a job of the victim, at the given age if the job lasts that long.
func (w *worker) blockWaiters(ctx context.Context, t *attempt, age time.Duration) (*blockade, history.Event, error) {
	for range stepTries {
		job, found := w.runningJob(ctx, t, age)
		if !found {
			break
		}
		b := t.block(t.others...)
		nemesis.Sleep(ctx, 3*pollTime) // The job's last line may not have been read yet.
		if w.isRunning(job) {
			return b, job, nil
		}
		_ = t.healAll(ctx) // The end of a blockade cannot fail.
		age = 0
	}
	return nil, history.Event{}, errNoJob
}

// disturbWaiters is the scenario [plan.Waiters].
func (w *worker) disturbWaiters(ctx context.Context, t *attempt) error {
	t.aimer.steps.add(plan.Waiters, w.expireWaiters(ctx, t))
	if !t.may(plan.Reset) {
		t.aimer.steps.add(lostGrant, inapplicable("the fault reset is not selected"))
		return nil
	}
	if err := t.aimAgain(ctx); err != nil {
		return err
	}
	b, missed := w.holdGrant(ctx, t)
	if missed == nil {
		b.lose()
	}
	t.aimer.steps.add(lostGrant, missed)
	return nil
}

// expireWaiters holds the waiters until their sessions have expired and the victim runs a job. Any
// grant is then wrong. The result says why the step has tested nothing.
func (w *worker) expireWaiters(ctx context.Context, t *attempt) error {
	b, job, missed := w.blockWaiters(ctx, t, min(w.lastLength()*3/4, t.ttl/2)) // The waiters need time to queue.
	if missed != nil {
		return missed
	}
	nemesis.Sleep(ctx, t.ttl*3/2)
	running := w.isRunning(job) && job.T+w.lastLength()-w.rec.now() > t.ttl/4
	if !running {
		_, running = w.nextJob(ctx, []Replica{t.victim}, t.ttl)
	}
	if !running && !w.isRunning(job) {
		b.lose()
		return errNoRival
	}
	if b.responses.holdsAny() { // The server may have pushed a grant that was valid at that time.
		b.lose()
	} else if !b.requests.holdsAny() {
		return errNoWaiter
	}
	return nil
}

// holdGrant lets the waiters' requests arrive when a job has ended, and holds the responses. The
// blockade begins shortly before that end, so that the waiters keep their sessions.
func (w *worker) holdGrant(ctx context.Context, t *attempt) (*blockade, error) {
	length := w.lastLength()
	b, job, missed := w.blockWaiters(ctx, t, length-min(length/2, t.ttl/8))
	if missed != nil {
		return nil, missed
	}
	until(ctx, t.limit, func() bool { return !w.isRunning(job) })
	nemesis.Sleep(ctx, pollTime) // The job releases its lock.
	b.requests.release()
	responded := until(ctx, t.ttl/2, b.responses.holdsAny)
	nemesis.Sleep(ctx, burstTime)
	if !responded || w.lastStart().T != job.T {
		b.lose()
		return nil, errNoGrant
	}
	return b, nil
}

// delayGrants is the scenario [plan.LateGrant]. It delays a renewal of the holder, and then the grant of a waiter.
func (w *worker) delayGrants(ctx context.Context, t *attempt) error {
	b := t.block(t.victim)
	b.requests.release()
	until(ctx, w.lastLength()+t.ttl/2, b.responses.holdsAny)
	t.aimer.steps.add(lateExtension, w.outlast(ctx, b, t.others))
	for range stepTries {
		if err := t.aimAgain(ctx); err != nil {
			return err
		}
		b, missed := w.holdGrant(ctx, t)
		heldAt := time.Now()
		if missed == nil {
			missed = w.outlast(ctx, b, []Replica{t.victim})
		}
		if missed == nil && time.Since(heldAt) < t.ttl/2 { // The lock was free, so the responses were refusals.
			missed = errNoGrant
		}
		t.aimer.steps.add(plan.LateGrant, missed)
		if missed == nil {
			break
		}
	}
	return nil
}

// outlast keeps the responses held until a rival has started a job, which proves that no grant among them is
// still valid. Without such a job it drops them, because a grant may then be valid for only a part of a job.
func (w *worker) outlast(ctx context.Context, b *blockade, rivals []Replica) error {
	b.t.withhold(links(b.replicas, b.servers)) // Further requests could renew the grant.
	if _, found := w.nextJob(ctx, rivals, b.t.limit); !found {
		b.lose()
		return errNoRival
	}
	return nil
}

// killInAcquire is the scenario [plan.AcquireCrash]. When the owner's lock has expired, it lets the
// standbys ask for the lock in turn. It kills the first after one request, the second after two, and so on.
// No replica survives, so none can start late, or repair the lock with a late release.
func (t *attempt) killInAcquire(ctx context.Context) error {
	if len(t.fleet.peerLinks(t.fleet.replicas))+len(t.fleet.directLinks(t.fleet.replicas)) > 0 {
		t.aimer.steps.add(plan.AcquireCrash, errHavePeers)
		return nil
	}
	kill := func(r Replica) error {
		_, err := t.inject(ctx, plan.Fault{Kind: plan.KillHolder, Targets: []string{r.Name}})
		return err
	}
	var standbys []*blockade
	for _, r := range t.others {
		standbys = append(standbys, t.block(r))
	}
	if err := kill(t.victim); err != nil {
		return err
	}
	t.stream(ctx, t.workload.write, t.keys, t.others, t.ttl/40) // A service may acquire a key only for a request.
	nemesis.Sleep(ctx, t.ttl*5/4)
	var missed error = errNoWaiter
	for i, b := range standbys {
		if b.admit(ctx, i) {
			missed = nil
		}
		if err := kill(t.others[i]); err != nil {
			return err
		}
	}
	if missed == nil && t.traits.redials {
		missed = errHandshake
	}
	t.aimer.steps.add(plan.AcquireCrash, missed)
	return nil
}

// admit delivers the held requests, and a number of responses on each connection, of which the replica
// may have abandoned several. It reports whether the replica had sent a request, or was waiting for a response.
func (b *blockade) admit(ctx context.Context, responses int) bool {
	var mu sync.Mutex
	seen := make(map[string]int)
	rest := b.t.newTrap()
	b.t.watch(rest, links(b.servers, b.replicas), func(conn string, _ []byte) {
		mu.Lock()
		seen[conn]++
		passes := seen[conn] <= responses
		mu.Unlock()
		if !passes {
			rest.hold(conn, "")
		}
	})
	b.responses.open()
	b.requests.release()
	return until(ctx, b.t.ttl/4, rest.holdsAny) || b.requests.holdsAny() || b.responses.holdsAny()
}
