package lifecycle

import (
	"cmp"
	"fmt"
	"slices"
)

// Step returns a tenant's next state, and the effects to run in their order. It changes the
// phase at most once, and panics if that change is not an allowed one. The caller must report
// only the results of pending effects: Step does not check that.
func Step(t Tenant, v View, e Event) (Tenant, []Effect) {
	s := step{Tenant: t, view: v}
	s.handle(e)
	if s.Phase != t.Phase && !slices.Contains(phases[t.Phase].next, s.Phase) {
		panic(fmt.Sprintf("fleet: a tenant cannot go from %v to %v after the event %+v", t.Phase, s.Phase, e))
	}
	return s.Tenant, s.effects
}

// A step is a call of Step in progress.
type step struct {
	Tenant
	view    View
	effects []Effect
}

func (s *step) do(effects ...Effect) { s.effects = append(s.effects, effects...) }

func (s *step) enter(phase Phase, effects ...Effect) {
	s.Phase = phase
	s.do(effects...)
}

func (s *step) handle(e Event) {
	switch v := s.view; e.Kind {
	case KeysChanged:
		s.reconcile()
	case Requested:
		if !v.Deletes && !v.Barring && v.OnDemand {
			s.begin(Wake, Reserving, CallExists)
		} else if !v.Deletes && !v.Barring {
			s.begin(Claim, Acquiring, Queue)
		}
	case Orphaned:
		s.begin(Claim, Acquiring, Queue)
	case OrphanedInBulk:
		s.begin(Claim, Acquiring, Poll)
	case DeleteRequested:
		s.delete(e.Chosen)
	case CloseWanted:
		s.close(e.Reason)
	case Entered:
		if s.Phase == Serving && s.Reason == Idle {
			s.Reason = NoReason
		}

	case Checked, Admitted, Warmed, Paced:
		s.prepare(e.Kind)
	case Announced:
		s.awaitHandover()
	case Acquired:
		s.acquired(e.Epoch)
	case Failed:
		s.fail()
	case Opened:
		s.opened(e.Revived)
	case OpenFailed:
		if s.Phase == Stuck {
			s.unreleased()
		} else {
			s.do(Bar) // before the release, so that no replica retries too early
		}
	case Erased:
		s.enter(Releasing, Release)

	case CloseDue:
		s.Queued = false
		if s.Reason == NoReason || s.Reason == Move && !s.wanted() {
			s.Reason = NoReason // the reason has passed while the tenant waited
		} else {
			s.enter(Holding, HoldRequests)
		}
	case StillBusy:
		if s.Reason == Move && !s.wanted() && v.Gate <= Resumed && !v.Stopped {
			s.Reason = NoReason
			s.enter(Serving, ResumeRequests)
		}
	case Postponed:
		if s.Phase == Holding && s.Reason <= Shutdown && v.Gate == Held && !v.Stopped {
			s.Queued = true
			s.enter(Serving, ResumeRequests, QueueClose)
		}
	case Quiet:
		s.do(CallClose)
		if s.Phase != Stuck {
			s.Phase = Closing
		}
	case Closed:
		s.closed()
	case TimedOut:
		if s.Phase != Stuck {
			s.Tenant = Tenant{Reason: cmp.Or(s.Reason, Broken), Epoch: s.Epoch}
			s.enter(Stuck, Abandon)
		}
	case Released:
		s.released()
	case ReleaseFailed:
		s.unreleased()
	}
}

// reconcile starts what the keys and the lease require. It is safe at any time.
func (s *step) reconcile() {
	switch v, open := s.view, s.IsOpen(); {
	case s.inTransit():
		if s.Attempt != NoAttempt && !s.Aborted && !s.announced() && s.obsolete() {
			s.Aborted = true
			s.do(Abort)
		}
	case open && v.Gate >= Ended:
		s.do(CancelRequests)
		s.close(Lost)
	case open && v.Stopped:
		s.close(Shutdown)
	case open && v.Retired && !s.Revived:
		s.close(Retired)
	case open && s.wanted():
		s.close(Move)
	case open && v.Gate == Resumed:
		s.close(Lost)
	case open || !v.Started || v.Stopped:
	case v.Owner == Me:
		s.inherit()
	case v.Proposed && !v.Retired && (!v.OnDemand || v.Served):
		s.begin(Receive, Reserving, TakeSlot)
	}
}

// obsolete reports whether the attempt has lost its purpose.
func (s *step) obsolete() bool {
	v := s.view
	switch {
	case v.Vacating:
		return true
	case s.Attempt != Claim && s.Attempt != Wake: // the owner has died, or another replica was faster
		return v.Epoch != s.Previous || v.Abandoned
	}
	// Another replica was first, the owner is alive after all, or the planner has
	// granted the tenant to this replica.
	return v.Served && v.Epoch > v.Over && (v.Owner != Me || v.Settled)
}

// inherit handles a tenure in this replica's name that no attempt is waiting for. The
// planner has acquired it, or the previous owner released it after the attempt had ended.
func (s *step) inherit() {
	switch v := s.view; {
	case v.Epoch <= v.Over:
	case !v.OnDemand && !v.Vacating && !v.Retired && !v.Barred:
		s.Attempt, s.Previous = Inherit, v.Epoch
		s.enter(Acquiring, Adopt)
	default:
		s.giveBack()
	}
}

// begin starts an attempt, and reports whether that was possible.
func (s *step) begin(a Attempt, phase Phase, first Effect) bool {
	if s.Phase != Absent || s.view.InWarm || s.view.Stopped {
		return false
	}
	s.Attempt, s.Previous = a, s.view.Epoch
	s.enter(phase, first)
	return true
}

// overdue reports whether the lease is held by a replica that is late or cannot serve.
func (v View) overdue() bool { return v.Owner != Nobody && !v.Served }

// prepare continues a wake or a move up to the lease. A wake is admitted before it takes
// a free lease. It waits for an overdue owner first, so that no turn waits for an expiry.
func (s *step) prepare(done Kind) {
	switch {
	case s.Aborted:
		s.fail()
	case done == Checked && s.view.overdue():
		s.enter(Acquiring, Queue)
	case done == Checked:
		s.do(Admit)
	case s.Attempt == Wake && s.Epoch != 0:
		s.enter(Opening, CallOpen)
	case s.Attempt == Wake:
		s.Admitted = true
		s.enter(Acquiring, Acquire)
	case done == Admitted && s.view.Warms:
		s.enter(Warming, CallWarm)
	case done != Paced:
		s.do(Pace)
	default:
		s.enter(Acquiring, Announce)
	}
}

// awaitHandover continues a move whose target is ready. The target of an on-demand tenant
// must not queue for the lease, or it would also get it after a deletion or a sleep. It
// waits until the table shows the tenure that the owner has granted, and adopts only that.
func (s *step) awaitHandover() {
	switch v := s.view; {
	case !v.OnDemand:
		s.do(Collect)
	case v.Owner == Me && v.Epoch > v.Over:
		s.Previous = v.Epoch
		s.do(Adopt)
	case v.Owner == Other && v.Served:
		s.do(AwaitKeys)
	default:
		s.fail()
	}
}

// acquired decides what a new lease is used for.
func (s *step) acquired(epoch uint64) {
	switch s.Epoch = epoch; {
	case s.Reason == Delete && s.view.Deletes:
		s.enter(Erasing, CallErase)
	case s.Reason == Delete:
		// The caller may have repeated the deletion elsewhere and reused the name.
		// This epoch is newer than that data, so no seal would stop Erase.
		s.enter(Releasing, Release)
	case s.view.OnDemand && s.Attempt != Receive && !s.view.Requests:
		// The tenant may have been deleted since the request left.
		s.enter(Releasing, Release)
	case s.Attempt == Wake && !s.Admitted:
		s.enter(Reserving, Admit)
	default:
		s.enter(Opening, CallOpen)
	}
}

// fail ends an attempt that will not open the tenant.
func (s *step) fail() {
	switch {
	case s.Epoch != 0:
		s.enter(Releasing, Release)
	case (s.Attempt == Inherit || s.announced()) && s.view.Owner == Me && s.view.Epoch == s.Previous && !s.view.Stopped: // Adopt has failed
		s.giveBack()
	default:
		s.leave()
	}
}

func (s *step) opened(revived bool) {
	if s.Phase == Stuck {
		s.do(HoldRequests) // it is too late, so the tenant is only closed
		return
	}
	s.Tenant = Tenant{Phase: Serving, Epoch: s.Epoch, Revived: revived}
	s.do(Serve, Recheck) // its keys may have changed meanwhile
}

// delete begins a deletion, unless the tenant is in transition or belongs elsewhere. Erase
// always runs under a new epoch, so that it can seal the earlier ones.
func (s *step) delete(chosen bool) {
	acquire := Acquire
	if s.view.overdue() {
		acquire = Queue
	}
	if s.Phase == Serving && s.view.Gate <= Resumed {
		s.close(Delete)
	} else if s.Phase == Opening { // a damaged tenant may spend all its time here
		s.do(CancelOpen)
	} else if chosen && s.begin(Claim, Acquiring, acquire) {
		s.Reason = Delete
	}
}

// wanted reports whether another replica is ready to take the open tenant over. That counts
// only if the table shows this tenure, because the replica may be ready for an earlier one.
func (s *step) wanted() bool { return s.view.Taker == Other && s.view.Epoch >= s.Epoch }

// close begins to close an open tenant, or updates the reason of a close that has begun.
func (s *step) close(reason Reason) {
	if s.Phase == Serving || s.IsOpen() && reason != Move {
		s.Reason = max(s.Reason, reason)
	}
	switch {
	case s.Phase != Serving:
	case s.Reason >= Evicted || s.view.Stopped:
		s.Queued = false
		s.enter(Holding, HoldRequests)
	case !s.Queued:
		s.Queued = true
		s.do(QueueClose)
	}
}

// closed releases the lease of a tenant whose Close has returned.
func (s *step) closed() {
	if s.Phase == Stuck {
		s.unreleased()
		return
	}
	s.Heir = s.heir()
	s.enter(Releasing, [...]Effect{Nobody: Release, Me: ReleaseToSelf, Other: ReleaseToTaker}[s.Heir])
}

// heir returns who gets a closed tenant's lease. A tenant that may stay goes to this
// replica again, which spares the others an agreement.
func (s *step) heir() Party {
	switch v := s.view; {
	case v.Gate == Taken:
		return Nobody
	case s.Reason == Delete:
		return Me
	case v.Retired:
		return Nobody
	case s.wanted():
		return Other
	case v.OnDemand && (!v.Requests || v.Deletes): // it sleeps
		return Nobody
	case v.Vacating || v.Barred || v.Barring:
		return Nobody
	}
	return Me
}

// released collects a lease that this replica has released to itself, or leaves.
func (s *step) released() {
	if s.Heir != Me {
		s.leave()
		return
	}
	deletes := s.Reason == Delete
	s.Tenant = (Tenant{Attempt: Retake})
	if deletes { // any other reason has ended with its tenure
		s.Reason = Delete
	}
	s.enter(Acquiring, CollectOwn)
}

// unreleased ends a tenure whose lease was abandoned, or whose release has failed. A
// replica that has stopped tries a release only once.
func (s *step) unreleased() {
	if s.view.Epoch == s.Epoch && (s.Phase == Stuck || !s.view.Stopped) {
		s.giveBack()
	} else {
		s.leave()
	}
}

// giveBack releases the tenure that the table shows.
func (s *step) giveBack() {
	s.Tenant = (Tenant{})
	if !s.view.Leased { // otherwise only that lease may end it, which closes the gate first
		s.Epoch = s.view.Epoch
		s.enter(Releasing, GiveBack)
	}
}

// leave makes the tenant absent. A failed attempt is not repeated before the next KeysChanged event.
func (s *step) leave() {
	if s.Aborted {
		s.do(Reoffer)
	}
	if s.Aborted || s.Attempt == NoAttempt || s.Attempt == Retake {
		s.do(Recheck) // meanwhile the tenant may have been granted to this replica
	}
	s.Tenant = Tenant{}
}
