package fleet

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
)

// This file has the scenario [plan.LostAcquire]. A relay cannot read a lock's protocol, so the
// scenario finds the steps of an acquire by counting the requests that follow the end of a job.

const (
	// acquireSteps is the number of an acquire's first requests whose responses the scenario loses in turn.
	acquireSteps = 2
	// releaseTime limits how long after the end of a job a request can be the release of its lock.
	releaseTime = 100 * time.Millisecond
)

const (
	errShortJobs   = inapplicable("no job ran long enough to watch the requests after its end")
	errNothingLost = inapplicable("no response was lost, because none came through a relay soon after a job, or the replica started its next job first")
	errRedials     = inapplicable("the replicas seem to connect for each acquire, so a lost response can be that of a handshake")
)

// loseAcquires is the scenario [plan.LostAcquire].
func (w *worker) loseAcquires(ctx context.Context, t *attempt) error {
	for passes := range acquireSteps {
		job, found := w.runningJob(ctx, t, 0)
		if !found {
			t.aimer.steps.add(plan.LostAcquire, errShortJobs)
			return nil
		}
		missed := w.loseStep(ctx, t, job, passes)
		if t.traits.redials {
			missed = errRedials
		}
		t.aimer.steps.add(plan.LostAcquire, missed)
		if err := w.awaitTurn(ctx, t, job); err != nil {
			return err
		}
	}
	return nil
}

// loseStep passes a number of responses to the acquire that follows a job, and loses the next one.
// The result says why the step has tested nothing.
func (w *worker) loseStep(ctx context.Context, t *attempt, job history.Event, passes int) error {
	victim := []string{job.Node}
	servers := slices.Sorted(maps.Keys(t.cfg.Relays))
	connections := t.fleet.relays.Made()
	tr := w.trapAcquire(t, job, servers, passes)
	defer tr.release()
	until(ctx, t.limit, func() bool { return !w.isRunning(job) })
	round := w.lastLength() * time.Duration(len(t.fleet.replicas)) // A server may respond only when it grants the lock.
	until(ctx, round+t.ttl, func() bool { return tr.holdsAny() || w.startedAgain(job) })
	if !tr.holdsAny() {
		return errNothingLost
	}
	redials := t.fleet.relays.Made() > connections // Long jobs hide this from the study before the first fault.

	// A response that has passed may have been a grant. This fault excuses the job that then starts late.
	t.noteUntilHealed(plan.Partition, links(servers, victim))
	// The held response may be that of a heartbeat, so the acquire gets some more time, in which no session expires.
	if until(ctx, t.ttl*2/5, func() bool { return w.startedAgain(job) }) {
		return errNothingLost // A reset could free the lock of the new job.
	}
	t.noteUntilHealed(plan.Reset, links(victim, servers))
	for _, server := range servers {
		t.fleet.relays.DisconnectOnly(job.Node, server, tr.unanswered())
	}
	if redials {
		return errRedials
	}
	return nil
}

// awaitTurn ends the attempt's faults, and waits until the replica of a job has started another one, or as many
// jobs have started as there are replicas. Until then, the jobs can be those of the waiters ahead of an orphaned entry.
func (w *worker) awaitTurn(ctx context.Context, t *attempt, job history.Event) error {
	enough := w.startCount() + len(t.fleet.replicas)
	// A replica that has its grant may pause before it repeats a lost query, so the faults must still excuse its job.
	until(ctx, t.ttl, func() bool { return w.startedAgain(job) })
	_ = t.healAll(ctx) // These heals only write the history.
	for ctx.Err() == nil && !w.startedAgain(job) && w.startCount() < enough {
		if err := w.awaitResumed(ctx, t.limit); err != nil {
			return err
		}
	}
	return nil
}

// An acquireTrap holds the responses between a job and the next job of its replica. It passes the
// response to the release, and a number of further responses on each connection.
type acquireTrap struct {
	*trap
	worker *worker
	job    history.Event
	passes int

	// These maps have the number of each connection's latest request and response, either of which
	// can arrive in several pieces. The release has the number 0.
	counting            sync.Mutex
	requests, responses map[string]int
}

func (w *worker) trapAcquire(t *attempt, job history.Event, servers []string, passes int) *acquireTrap {
	tr := &acquireTrap{
		trap: t.newTrap(), worker: w, job: job, passes: passes,
		requests: make(map[string]int), responses: make(map[string]int),
	}
	t.watch(tr.trap, links(servers, []string{job.Node}), tr.seeResponse)
	t.watch(tr.trap, links([]string{job.Node}, servers), tr.seeRequest)
	return tr
}

func (tr *acquireTrap) seeRequest(conn string, _ []byte) {
	w := tr.worker
	w.poll() // The release follows the job's last line sooner than the next regular poll.
	if w.isRunning(tr.job) {
		return
	}
	ended := tr.job.Sent + w.lastLength()
	tr.counting.Lock()
	defer tr.counting.Unlock()
	if len(tr.requests) == 0 && w.rec.now()-ended < releaseTime {
		tr.responses[conn] = -1
	}
	tr.requests[conn] = tr.responses[conn] + 1
}

func (tr *acquireTrap) seeResponse(conn string, _ []byte) {
	tr.counting.Lock()
	number := tr.requests[conn]
	tr.responses[conn] = number
	tr.counting.Unlock()
	if number > tr.passes && !tr.worker.startedAgain(tr.job) {
		tr.hold(conn, "")
	}
}

// unanswered returns the connections whose response the trap holds, or will hold when the server sends it.
func (tr *acquireTrap) unanswered() (conns []string) {
	tr.counting.Lock()
	defer tr.counting.Unlock()
	for conn, number := range tr.requests {
		if number > tr.passes {
			conns = append(conns, conn)
		}
	}
	return conns
}
