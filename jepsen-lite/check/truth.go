package check

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"example.com/tenure/jepsen-lite/history"
)

// Truth is the checker of what is told without asking the cluster: watches and
// local lookups. A watch tells events in the order of the log, none that did
// not happen, and all between its first and its last but those that it says it
// missed; and one that stood until everything was quiet tells the last of them,
// too. A local lookup may be old but names only tenures that were granted, to
// the owner that they were granted to. Where there is no committed log it
// compares with the answers of acquires, and then an event that was left out
// goes unseen. A lookup is hardly older than it
// says, unless something delays messages or clocks are wrong.
var Truth = Checker{
	Name:  "truth",
	Sees:  "false, reordered or missing watch events, and false local lookups",
	Blind: "delivery delay; missing events if the log is not recorded",
	Needs: history.TellsWatch,
	Whole: true,
	check: checkTruth,
}

func checkTruth(h *history.History, f *Finding) {
	watches := watchesOf(h)
	r := replay(h)
	happened := r.events()
	owners, known := ownersByEpoch(h, r), newFrontier(h)
	for _, client := range keysOf(watches) {
		w := watches[client]
		f.Looked += len(w.told)
		f.inOrder(w)
		if len(r.commands) > 0 {
			f.complete(w, happened)
		}
		for _, e := range w.told {
			if e.F == history.Granted {
				f.ownerIsTrue(owners, e, e.Key, e.Owner, e.Epoch, fmt.Sprintf("watch %s reported at %s", client, at(e.T)))
			}
		}
	}
	for i := range h.Ops {
		op := &h.Ops[i]
		if op.Invoke.F != history.Owner || op.Outcome != history.OK {
			continue
		}
		f.Looked++
		if op.Complete.Held {
			f.ownerIsTrue(owners, op.Complete, op.Invoke.Key, op.Complete.Owner, op.Complete.Epoch,
				fmt.Sprintf("the local lookup on %s at %s reported", op.Invoke.Node, at(op.Return)))
		}
		if len(r.commands) > 0 && op.Complete.Age >= 0 {
			f.olderThanItSays(h, r, known, op)
		}
	}
}

// unnoticed bounds how long a leader may not notice that it was deposed, and
// what a message takes.
const unnoticed = 1500 * time.Millisecond

// olderThanItSays finds a lookup that lacks what had long been committed, by its
// own account of its age.
func (f *Finding) olderThanItSays(h *history.History, r *replayed, known *frontier, op *history.Op) {
	then := op.Call - op.Complete.Age - unnoticed
	low := known.before(then)
	versions := r.at(op.Invoke.Key)
	for _, v := range versions[from(versions, low+1)-1:] {
		if v.epoch == op.Complete.Epoch && v.held == op.Complete.Held || !v.known {
			return
		}
	}
	if faultBetween(h, then-h.Terms.TTL, op.Return, delays) {
		return
	}
	f.violate(Violation{
		Rule: "age", Claim: ClaimS, Key: op.Invoke.Key, From: then, To: op.Return,
		Sentence: fmt.Sprintf("the local lookup on %s at %s returned %s epoch %d, held %v, age %v, which was already outdated at index %d, committed by %s",
			op.Invoke.Node, at(op.Return), op.Invoke.Key, op.Complete.Epoch, op.Complete.Held, op.Complete.Age, low, at(then)),
	}, op.Complete, op.Invoke)
}

// delays reports whether a kind of fault can make a node hear late, or reckon
// wrongly for how long it has not heard.
func delays(kind string) bool {
	return !slices.Contains([]string{"kill", "kill-holder", "transfer", "disk-slow"}, kind)
}

// ownersByEpoch returns whom each epoch of each key was granted to, as far as
// log and answers tell. A key has an entry under epoch 0 if one of its grants
// may be unknown.
func ownersByEpoch(h *history.History, r *replayed) map[string]map[uint64]string {
	owners := make(map[string]map[uint64]string)
	note := func(key string, epoch uint64, owner string) {
		if owners[key] == nil {
			owners[key] = make(map[uint64]string)
		}
		owners[key][epoch] = owner
	}
	for i := range h.Ops {
		op := &h.Ops[i]
		switch {
		case op.Invoke.F != history.Acquire:
		case op.Outcome == history.OK:
			note(op.Invoke.Key, op.Complete.Epoch, op.Invoke.Owner)
		case op.Outcome == history.Info && len(r.commands) == 0:
			note(op.Invoke.Key, 0, op.Invoke.Owner)
		}
	}
	for _, v := range r.commands {
		if v.event.F == history.Acquire && v.applied {
			note(v.event.Key, v.epoch, v.owner)
		}
	}
	return owners
}

func (f *Finding) ownerIsTrue(owners map[string]map[uint64]string, e *history.Event, key, owner string, epoch uint64, who string) {
	granted, known := owners[key][epoch]
	if _, open := owners[key][0]; !known && open || known && granted == owner {
		return
	}
	truth := "that epoch was never granted"
	if known {
		truth = "it was granted to " + granted
	}
	f.violate(Violation{
		Rule: "true", Claim: ClaimS, Key: key,
		Sentence: fmt.Sprintf("%s that %s has %s at epoch %d, but %s", who, owner, key, epoch, truth),
	}, e)
}

// A watch is what one client was told.
type watch struct {
	client string
	told   []*history.Event
	// began and stood are nil where the history does not say from where on the
	// watch told everything, and up to where.
	began, stood *history.Event
}

func watchesOf(h *history.History) map[string]*watch {
	all := make(map[string]*watch)
	for i := range h.Events {
		e := &h.Events[i]
		if e.Kind != history.Watch {
			continue
		}
		w := all[e.Client]
		if w == nil {
			w = &watch{client: e.Client}
			all[e.Client] = w
		}
		switch e.F {
		case history.Began:
			w.began = e
		case history.Stood:
			w.stood = e
		default:
			w.told = append(w.told, e)
		}
	}
	return all
}

// inOrder finds events out of the log's order, and epochs that fall.
func (f *Finding) inOrder(w *watch) {
	var last *history.Event
	epochs := make(map[string]*history.Event)
	for _, e := range w.told {
		if last != nil && e.Index < last.Index {
			f.violate(Violation{
				Rule: "order", Claim: ClaimS, Key: e.Key,
				Sentence: fmt.Sprintf("watch %s reported index %d at %s after index %d at %s", w.client, e.Index, at(e.T), last.Index, at(last.T)),
			}, e, last)
		}
		last = e
		if e.F == history.Missed {
			continue
		}
		before := epochs[e.Key]
		if before != nil && (e.Epoch < before.Epoch || e.F == history.Granted && e.Epoch == before.Epoch) {
			f.violate(Violation{
				Rule: "order", Claim: ClaimS, Key: e.Key,
				Sentence: fmt.Sprintf("watch %s reported epoch %d of %s %s at %s, after epoch %d %s at %s",
					w.client, e.Epoch, e.Key, e.F, at(e.T), before.Epoch, before.F, at(before.T)),
			}, e, before)
		}
		epochs[e.Key] = e
	}
}

// A happening is what a watch should tell.
type happening struct {
	index uint64
	f     string
	key   string
	epoch uint64
	owner string
}

func (a happening) String() string {
	return fmt.Sprintf("%s of %s at epoch %d at index %d", a.f, a.key, a.epoch, a.index)
}

func (r *replayed) events() []happening {
	var out []happening
	for _, v := range r.commands {
		kind := ""
		switch {
		case !v.applied:
		case v.event.F == history.Acquire && v.epoch != v.before.epoch:
			kind = history.Granted
		case v.event.F == history.Release:
			kind = history.Released
		case v.event.F == history.Forget && v.forgotten != v.before.forgotten:
			kind = history.Forgotten
		}
		if kind != "" {
			out = append(out, happening{v.event.Index, kind, v.event.Key, v.epoch, v.owner})
		}
	}
	return out
}

// complete compares what a watch told with what happened: between its first and
// its last event, or from where it began and up to where it stood, if that is
// known.
func (f *Finding) complete(w *watch, all []happening) {
	next := 0 // of all, what is to be told next
	for i, e := range w.told {
		if i == 0 {
			next = w.first(all)
		}
		if e.F == history.Missed {
			for next < len(all) && all[next].index <= e.Index {
				next++
			}
			continue
		}
		got := happening{e.Index, e.F, e.Key, e.Epoch, e.Owner}
		if next < len(all) && all[next] == got {
			next++
			continue
		}
		want := "nothing"
		if next < len(all) {
			want = all[next].String()
		}
		f.violate(Violation{
			Rule: "complete", Claim: ClaimS, Key: e.Key,
			Sentence: fmt.Sprintf("watch %s reported at %s: %v, where the log has next: %s", w.client, at(e.T), got, want),
		}, e)
		return // what follows is shifted
	}
	if len(w.told) == 0 && w.began != nil {
		next = w.first(all)
	}
	if w.stood == nil || w.began == nil && len(w.told) == 0 || next == len(all) || all[next].index > w.stood.Index {
		return
	}
	f.violate(Violation{
		Rule: "silent", Claim: ClaimS, Key: all[next].key,
		Sentence: fmt.Sprintf("watch %s was open until %s, when index %d had been applied, but never reported: %v",
			w.client, at(w.stood.T), w.stood.Index, all[next]),
	}, w.stood)
}

// first returns the place in all of what the watch tells first. It may have
// begun within an entry, or before the index that it says.
func (w *watch) first(all []happening) int {
	after := func(index uint64) int {
		i, _ := slices.BinarySearchFunc(all, index, func(a happening, index uint64) int { return cmp.Compare(a.index, index) })
		return i
	}
	if w.began != nil && (len(w.told) == 0 || w.told[0].Index > w.began.Index) {
		return after(w.began.Index + 1)
	}
	e := w.told[0]
	next := after(e.Index)
	for e.F != history.Missed && next < len(all) && all[next].index == e.Index && all[next] != (happening{e.Index, e.F, e.Key, e.Epoch, e.Owner}) {
		next++
	}
	return next
}
