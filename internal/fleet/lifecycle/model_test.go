package lifecycle

import "fmt"

// This file models what surrounds Step: the lease cluster, the watch, the planner, callers,
// and package local with its effects. explore_test.go searches the model.

// An id is replica 1 or 2, or 0 for neither.
type id uint8

func (i id) other() id { return 3 - i }

// keys are one tenant's keys.
type keys struct {
	epoch, ticket      uint8
	owner, taker, plan id
	barred             [3]bool
}

// A replica has at most one effect under way.
type replica struct {
	Tenant
	table            keys // a copy that lags until the watch delivers
	over, ticket     uint8
	effect           Effect
	busy             bool // with the effect
	gate             Gate
	open             bool // Open has succeeded, and Close has not returned
	used             bool // Open was called under the current lease
	asked            bool // the lease was handed over, or a request has waited while it was held
	erased           bool
	request, deletes bool
	to               uint8 // the ticket that ReleaseToTaker names
}

// ownAcquire names the acquire of a replica that has released a lease to itself. The other
// names are tickets.
const ownAcquire = 255

// A world is one state of the model.
type world struct {
	keys
	replicas [3]replica // by id
	named    uint8      // the acquire that may collect the tenure, or 0
	expires  bool       // the owner has given up renewing
	onDemand bool
	deleted  bool // no Open has followed the last Erase
	broken   rule
}

// A rule is an invariant that the model checks.
type rule uint8

const (
	oneServer rule = iota + 1
	openOnce
	closeOnce
	closeFirst
	eraseAlone
	oneEffect
	moveRevives
	moveWakes
	wakeUnasked
	staysStuck
)

func (r rule) String() string {
	return [...]string{
		oneServer:   "two replicas serve the tenant",
		openOnce:    "Open is called before the last Open has had its Close",
		closeOnce:   "Close is called without an Open",
		closeFirst:  "a lease is released before Close has returned",
		eraseAlone:  "Erase runs under the epoch of an Open",
		oneEffect:   "two effects are under way",
		moveRevives: "a pending move revives a deleted tenant",
		moveWakes:   "a pending move wakes a sleeping tenant",
		wakeUnasked: "a sleeping or deleted tenant opens after its request has left",
		staysStuck:  "the replicas cannot come to rest",
	}[r]
}

func (w *world) check(holds bool, r rule) {
	if !holds && w.broken == 0 {
		w.broken = r
	}
}

func (w *world) view(i id) View {
	r := &w.replicas[i]
	k := r.table
	party := func(p id) Party { return [3]Party{Nobody, Me, Other}[min(p, 1)*(1+min(p^i, 1))] }
	v := View{
		Epoch: uint64(k.epoch), Over: uint64(r.over), Owner: party(k.owner), Taker: party(k.taker),
		Served: k.owner != 0 && !k.barred[k.owner], Abandoned: k.owner == 0, Settled: true, Expected: true,
		Barred: k.barred[i], Proposed: k.plan == i && !k.barred[i], Requests: r.request, Deletes: r.deletes, Barring: w.barred[i],
		OnDemand: w.onDemand, Warms: true, Started: true,
	}
	if w.onDemand {
		v.Expected = v.Served && v.Epoch > v.Over || k.taker != 0
	}
	if r.IsOpen() {
		v.Gate = r.gate
	}
	return v
}

func (w *world) signal(i id, k Kind) { w.step(i, Event{Kind: k}) }

// step does what package local does with an event.
func (w *world) step(i id, e Event) {
	r := &w.replicas[i]
	before := r.Tenant
	var effects []Effect
	r.Tenant, effects = Step(before, w.view(i), e)
	if before.Deleting() && !r.Deleting() {
		r.deletes, r.erased = r.deletes && !r.erased, false
	}
	if r.ticket != 0 && r.Phase != Acquiring {
		w.taker, r.ticket = 0, 0
	}
	if r.Epoch == 0 {
		r.gate, r.used, r.asked = Held, false, false
	}
	for _, effect := range effects {
		switch effect {
		case Abort, CancelOpen, Reoffer, Serve, CancelRequests:
		case Recheck:
			w.signal(i, KeysChanged)
		case CallExists: // these three take no time, because Admit or Pace follows and can take any
			w.signal(i, Checked)
		case TakeSlot:
			w.signal(i, Admitted)
		case CallWarm:
			w.signal(i, Warmed)
		case Abandon:
			w.barred[i] = true
		case ResumeRequests:
			r.busy, r.effect = false, 0
		default:
			w.check(!r.busy || r.effect == QueueClose && effect == HoldRequests, oneEffect)
			r.busy, r.effect = true, effect
			if effect == ReleaseToTaker {
				r.to = r.table.ticket
			}
		}
	}
}

// grant starts a tenure, or ends one if to is 0.
func (w *world) grant(to id, named uint8) {
	w.owner, w.named, w.expires, w.plan = to, named, false, 0
	if to != 0 {
		w.epoch++
	}
}

// holds reports whether the tenure that a replica believes it has is the current one.
func (w *world) holds(i id) bool { return w.owner == i && uint64(w.epoch) == w.replicas[i].Epoch }

// acquire grants a free lease or collects a named one, if it can.
func (w *world) acquire(i id, name uint8) bool {
	r := &w.replicas[i]
	collects := w.owner == i && name != 0 && w.named == name
	if !collects && w.owner != 0 {
		return false
	} else if !collects {
		w.grant(i, 0)
	}
	w.named, r.asked = 0, r.request || collects && name != ownAcquire
	return true
}

// complete ends a replica's effect in the ordinary way, unless that has to wait.
func (w *world) complete(i id) bool {
	r := &w.replicas[i]
	e := Event{Kind: Acquired}
	switch r.effect {
	case Admit:
		e.Kind = Admitted
		if !r.request {
			e.Kind = Failed
		}
	case Pace:
		e.Kind = Paced
	case Announce:
		e.Kind = Failed
		if w.taker == 0 {
			w.ticket++
			w.taker, r.ticket, e.Kind = i, w.ticket, Announced
		}
	case AwaitKeys:
		e.Kind = Announced
	case Acquire:
		if !w.acquire(i, 0) {
			e.Kind = Failed
		}
	case CollectOwn: // it waits for one TTL at most
		if !w.acquire(i, ownAcquire) {
			e.Kind = Failed
		}
	case Queue, Collect:
		if !w.acquire(i, r.ticket) {
			return false
		}
	case Adopt:
		if w.owner != i || uint64(w.epoch) != r.Previous || w.expires {
			e.Kind = Failed
		} else {
			w.named, r.asked = 0, w.named != 0 && w.named != ownAcquire
		}
	case CallOpen:
		e.Kind = Failed
		if r.gate == Held || r.Phase == Stuck {
			w.callOpen(i)
			r.open, e.Kind = true, Opened
		}
	case Bar:
		w.barred[i], e.Kind = true, Failed
	case CallErase:
		w.check(!r.used, eraseAlone)
		w.deleted, r.erased, e.Kind = w.deleted || r.gate == Held, true, Erased
	case QueueClose:
		e.Kind = CloseDue
	case HoldRequests:
		e.Kind = Quiet
	case CallClose:
		w.check(r.open, closeOnce)
		r.open, e.Kind = false, Closed
	case Release, ReleaseToTaker, ReleaseToSelf, GiveBack:
		w.check(!r.open, closeFirst)
		switch {
		case !w.holds(i):
		case r.effect == ReleaseToTaker:
			w.grant(i.other(), r.to)
		case r.effect == ReleaseToSelf:
			w.grant(i, ownAcquire)
		default:
			w.grant(0, 0)
		}
		r.over, r.to, e.Kind = max(r.over, uint8(r.Epoch)), 0, Released
	default:
		panic(fmt.Sprint("the model lacks the effect ", r.effect))
	}
	e.Epoch = uint64(w.epoch)
	w.result(i, e)
	return true
}

func (w *world) result(i id, e Event) {
	r := &w.replicas[i]
	r.busy, r.effect = false, 0
	w.step(i, e)
}

// callOpen checks a call of Open, which has begun earlier if the tenant is Stuck.
func (w *world) callOpen(i id) {
	r := &w.replicas[i]
	if r.used {
		w.check(r.Phase == Stuck, openOnce)
		return
	}
	w.check(!r.open, openOnce)
	if w.onDemand && r.Attempt == Receive {
		w.check(r.asked || !w.deleted, moveRevives)
		w.check(r.asked, moveWakes)
	}
	w.check(r.asked || !w.onDemand, wakeUnasked)
	r.used, w.deleted = true, false
}

// chosen returns the replica that a table chooses for a tenant without an owner.
func (k keys) chosen() id {
	if k.barred[1] {
		return 2
	}
	return 1
}

// route forwards a waiting call if it belongs elsewhere. It reports whether this replica
// is responsible for an unowned tenant.
func (w *world) route(i id, waiting func(*replica) *bool) bool {
	r := &w.replicas[i]
	route := r.Route(w.view(i))
	if route == Forward || route == Unowned && r.table.chosen() != i {
		*waiting(r), *waiting(&w.replicas[i.other()]) = false, true
		return false
	}
	return route == Unowned
}

// An action changes the world at one replica, and reports whether it was possible.
type action struct {
	name string
	do   func(w *world, i id, r *replica) bool
}

// progress is what happens eventually. It includes no timeout, except for a lease's.
var progress = []action{
	{"completes its effect", func(w *world, i id, r *replica) bool { return r.busy && w.complete(i) }},
	{"ends an aborted effect", func(w *world, i id, r *replica) bool {
		if !r.busy || !r.Aborted || r.effect > Poll {
			return false
		}
		w.result(i, Event{Kind: Failed})
		return true
	}},
	{"sees the current keys", func(w *world, i id, r *replica) bool {
		r.table = w.keys
		w.signal(i, KeysChanged)
		return true
	}},
	{"checks its lease", func(w *world, i id, _ *replica) bool { w.signal(i, KeysChanged); return true }},
	{"checks its running requests", func(w *world, i id, r *replica) bool {
		if r.Phase == Holding {
			w.signal(i, StillBusy)
		}
		return true
	}},
	{"postpones a close", func(w *world, i id, r *replica) bool {
		if r.Phase == Holding {
			w.signal(i, Postponed)
		}
		return true
	}},
	{"routes a request", func(w *world, i id, r *replica) bool {
		switch {
		case !r.request:
		case r.Phase == Serving && r.gate == Held:
			r.request = false
			w.signal(i, Entered)
		case w.route(i, func(r *replica) *bool { return &r.request }):
			w.signal(i, Requested)
		}
		return true
	}},
	{"routes a deletion", func(w *world, i id, r *replica) bool {
		if r.deletes && !r.Deleting() {
			chosen := r.Phase != Serving && w.route(i, func(r *replica) *bool { return &r.deletes })
			w.step(i, Event{Kind: DeleteRequested, Chosen: chosen})
		}
		return true
	}},
	{"takes an orphan", func(w *world, i id, r *replica) bool {
		if v := w.view(i); !w.onDemand && !v.Served && v.Taker == Nobody && !v.Barred && r.table.chosen() == i {
			w.signal(i, Orphaned)
		}
		return true
	}},
	{"ends its bar", func(w *world, i id, r *replica) bool {
		w.barred[i] = w.barred[i] && (r.Phase == Stuck || r.Phase == Releasing)
		return true
	}},
	{"loses an abandoned lease", func(w *world, i id, r *replica) bool {
		if w.owner == i && (w.expires || w.named != 0 && r.effect == Collect && w.named != r.ticket) {
			w.grant(0, 0)
		}
		return true
	}},
	{"loses an obsolete plan", func(w *world, i id, _ *replica) bool {
		if w.plan == i && (w.owner != i.other() || w.barred[i]) {
			w.plan = 0
		}
		return true
	}},
}

// disturbances is what can happen, a limited number of times.
var disturbances = []action{
	{"gets a request", func(_ *world, _ id, r *replica) bool { r.request = true; return true }},
	{"gets a deletion", func(w *world, _ id, r *replica) bool { r.deletes = w.onDemand; return true }},
	{"is left by its callers", func(_ *world, _ id, r *replica) bool { r.request, r.deletes = false, false; return true }},
	{"is proposed for a move", func(w *world, i id, _ *replica) bool { w.plan = i; return true }},
	{"finds the tenant idle", func(w *world, i id, r *replica) bool {
		if w.onDemand && r.Phase == Serving && !r.request {
			w.step(i, Event{Kind: CloseWanted, Reason: Idle})
		}
		return true
	}},
	{"finds the tenant broken", func(w *world, i id, _ *replica) bool {
		w.step(i, Event{Kind: CloseWanted, Reason: Broken})
		return true
	}},
	{"fails in Open", func(w *world, i id, r *replica) bool {
		if !r.busy || r.effect != CallOpen || r.gate != Held && r.Phase != Stuck {
			return false
		}
		w.callOpen(i)
		if r.deletes && r.Phase != Stuck {
			w.result(i, Event{Kind: Failed})
		} else {
			w.result(i, Event{Kind: OpenFailed})
		}
		return true
	}},
	{"hangs in Open, a request or Close", func(w *world, i id, r *replica) bool {
		opens := r.effect == CallOpen && r.gate == Held
		if !r.busy || !opens && r.effect != HoldRequests && r.effect != CallClose {
			return false
		}
		if opens {
			w.callOpen(i)
		}
		w.expires, r.gate = w.expires || w.holds(i), max(r.gate, Ended)
		w.signal(i, TimedOut)
		return true
	}},
	{"loses its lease", func(w *world, i id, r *replica) bool {
		if w.owner != i {
			return false
		}
		if w.holds(i) {
			r.gate = Taken
		}
		w.grant(0, 0)
		return true
	}},
	{"gets no response from the cluster", func(w *world, i id, r *replica) bool {
		switch {
		case r.busy && r.effect <= CollectOwn:
			w.result(i, Event{Kind: Failed})
		case r.busy && r.effect >= Release && r.effect < GiveBack:
			w.expires, r.to = w.expires || w.holds(i), 0
			w.result(i, Event{Kind: ReleaseFailed})
		}
		return true
	}},
}

// apply reports whether an action was possible.
func (w *world) apply(a action, i id) bool {
	if !a.do(w, i, &w.replicas[i]) {
		return false
	}
	for i := range w.replicas {
		r := &w.replicas[i]
		r.asked = r.asked || r.request && r.Epoch != 0
	}
	serves := func(r *replica) bool { return r.open && r.gate == Held }
	w.check(!serves(&w.replicas[1]) || !serves(&w.replicas[2]), oneServer)
	w.check(w.epoch < 30 && w.ticket < 30, staysStuck)
	return true
}

// rests reports whether every call has ended, and the tenant is either served or asleep.
// Each Open has then had its Close, except for that of a serving replica.
func (w *world) rests() bool {
	for i := id(1); i <= 2; i++ {
		r := &w.replicas[i]
		serves := r.Phase == Serving && r.gate == Held && w.holds(i)
		if r.busy || r.request || r.deletes || w.barred[i] || r.table != w.keys || r.open != serves || !serves && (r.Phase != Absent || w.owner == i) {
			return false
		}
	}
	return w.taker == 0 && w.plan == 0 && (w.onDemand || w.owner != 0)
}
