package fleet

import (
	"cmp"
	"slices"
	"strings"
	"sync"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
)

// This file records which faults are active, and which ones have missed the service.

// trialFault is the Msg of the faults with which [Arena.explore] tries the adapter.
const trialFault = "trial"

// A faultLog has the faults of a run. It is safe for concurrent use.
type faultLog struct {
	mu     sync.Mutex
	all    []*fault
	active map[uint64]*fault
}

type fault struct {
	history.Event
	traffic func() (relayed, anonymous bool) // since a network fault began; nil for other faults

	idle     bool // its links had no connection, or it was retracted
	bypassed bool // messages may have passed it
}

func (l *faultLog) any() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.all) > 0
}

// disturb reports whether an active fault may keep a replica from running.
func (l *faultLog) disturb(replica string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, f := range l.active {
		slight := f.F == plan.Slow && f.Msg != "" // A scenario adds only milliseconds.
		startsIt := f.F != plan.PauseHolder && slices.Contains(f.Targets, replica)
		if !slight && !startsIt {
			return true
		}
	}
	return false
}

// overlap reports whether several faults are active.
func (l *faultLog) overlap() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.active) > 1
}

// blocks reports whether the fault keeps messages from arriving. Other faults delay them at most.
func (f *fault) blocks() bool { return f.F == plan.Partition || f.F == plan.HalfOpen }

// blockedTo returns the hosts whose messages to a replica are blocked now.
func (l *faultLog) blockedTo(replica string) (hosts []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, f := range l.active {
		for _, link := range f.Targets {
			if from, to, _ := plan.Ends(link); to == replica && f.blocks() {
				hosts = append(hosts, from)
			}
		}
	}
	return hosts
}

func (l *faultLog) begin(f *fault) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.active == nil {
		l.active = make(map[uint64]*fault)
	}
	l.all = append(l.all, f)
	l.active[f.ID] = f
}

// retract marks an active fault that could not be injected.
func (l *faultLog) retract(id uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.active[id].idle = true
}

// end reports whether the fault was idle.
func (l *faultLog) end(id uint64) (idle bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f := l.active[id]
	delete(l.active, id)
	if f.traffic != nil {
		relayed, anonymous := f.traffic()
		f.idle = !relayed
		f.bypassed = anonymous && f.blocks()
	}
	return f.idle
}

// Record writes an event. It marks the end of an idle fault.
func (s *target) Record(e history.Event) {
	switch {
	case e.Kind == history.Fault && (&plan.Fault{Kind: e.F}).OfLinks():
		s.fleet.faults.begin(&fault{Event: e, traffic: s.fleet.watchLinks(e.Targets)})
	case e.Kind == history.Fault:
		s.fleet.faults.begin(&fault{Event: e})
	case e.Kind == history.Heal && s.fleet.faults.end(e.ID):
		e.Msg = history.NoConnection
	}
	s.rec.write(e)
}

// watchLinks returns a function that reports whether any of the links has had a connection since,
// and whether an unidentified caller has sent data to one of their ends.
func (s *supervisor) watchLinks(links []string) func() (relayed, anonymous bool) {
	var watches []func() bool
	before := make(map[*member]int64)
	for _, link := range links {
		from, to, _ := plan.Ends(link)
		watches = append(watches, s.relays.Watch(from, to))
		if s.cfg.Relays[from] == "" && s.cfg.Relays[to] == "" {
			m := s.member(Replica{Name: to})
			before[m] = m.anonymous.Load()
		}
	}
	return func() (relayed, anonymous bool) {
		for m, n := range before {
			anonymous = anonymous || m.anonymous.Load() > n
		}
		return slices.ContainsFunc(watches, func(connected func() bool) bool { return connected() }), anonymous
	}
}

// noteMissedFaults records the network faults that messages have bypassed, as on the links in
// direct. It makes the run inconclusive if it needs a fault and has had none.
func (a *Arena) noteMissedFaults(direct []string) {
	isDirect := func(link string) bool {
		from, to, _ := plan.Ends(link)
		return slices.ContainsFunc(direct, func(d string) bool {
			return strings.HasPrefix(d, link+" ") || strings.HasPrefix(d, plan.Link(to, from)+" ")
		})
	}
	hit, anonymous := false, 0
	wanted := a.off[plan.Partition] != "" && len(a.fleet.replicas) > 1 // The run should have had a partition.
	cut := false
	for _, f := range a.fleet.faults.all {
		wanted = wanted || f.F == plan.Partition
		if f.bypassed {
			anonymous++
		}
		if f.bypassed || slices.ContainsFunc(f.Targets, isDirect) {
			a.rec.write(history.Event{Kind: history.Note, F: history.Bypassed, ID: f.ID})
		} else if !f.idle && f.Msg != trialFault && slices.Contains(a.kinds, f.F) {
			hit = true
			cut = cut || f.F == plan.Partition
		}
	}
	if wanted && !cut {
		why := cmp.Or(a.off[plan.Partition], "the messages bypassed the relays. Let each replica advertise {advertise} (in Go, Replica.Advertise)")
		a.rec.untested("partitions: none took effect, which hides an owner that ignores a lost lock: %s. For a program on Tenure, use --tenure", why)
	}
	if anonymous > 0 {
		a.rec.untested("%d network faults, which do not count: %s", anonymous, unidentified)
	}
	if a.cfg.NeedsFault && !hit {
		a.rec.write(history.Event{Kind: history.Note, F: history.Inconclusive, Msg: "none of the requested faults reached the service: " + strings.Join(a.cfg.Kinds, ", ")})
	}
}
