package check

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"example.com/tenure/jepsen-lite/history"
)

// Data is the checker of the durable layer, claim B, without any clock. W2: a
// recovery finds every acknowledged write of the epochs below its own that
// nobody asked to forget, whenever it was acknowledged, for either the reader
// saw the write or the writer the seal; and a read finds those of its own
// epoch that were acknowledged before it. W3: nothing is read that nobody
// wrote, or that was written under a higher epoch. W4: what a tenure's
// recovery did not find of older epochs does not turn up later in its copy.
// W5: what was read once within an epoch stays. W6: a seal never falls: no
// write finds one below its own epoch, which its tenure's recovery had sealed.
// W7: nothing is read twice. W8: no later tenure reads the data of a deleted tenant.
// W9: the store refuses a dead owner's write after a successor has served the key.
// A write without an acknowledgement may be there or
// not, and one that was refused for good is not. Of a fleet that is looked at from
// outside, all puts and lists are of one copy. It can't see who held the key when,
// and a value that nobody reads again is not checked. A service with another model
// than a set is checked against that model instead.
var Data = Checker{
	Name:  "data",
	Sees:  "a lost acknowledged write, a write in the wrong copy, deleted data that is read again",
	Blind: "leases and timing, writes that are never read, forgotten data",
	Needs: history.TellsData,
	check: checkData,
}

func checkData(h *history.History, f *Finding) {
	switch h.Terms.Model {
	case history.ModelRegister, history.ModelCounter:
		checkSingle(h, f)
		return
	case history.ModelLater:
		checkLater(h, f)
		return
	}
	all := copiesByKey(h)
	for i := range h.Events {
		if e := &h.Events[i]; e.Kind == history.Note && e.F == history.Delivered && all[e.Key] != nil {
			f.unfenced(all[e.Key], e)
		}
	}
	for _, key := range keysOf(all) {
		c := all[key]
		f.sealFell(c)
		for _, look := range c.looks {
			f.Looked++
			t := c.tenures[look.Invoke.Epoch]
			f.lost(c, t, look)
			f.phantoms(c, look)
			f.twice(c, look)
			f.readAfterDelete(c, look)
			f.stale(c, t, look)
			t.open = slices.DeleteFunc(t.open, func(before *history.Op) bool {
				over := before.Return < look.Call
				if over && (t.seen == nil || before.Return > t.seen.Return) {
					t.seen = before
				}
				return over
			})
			if t.seen != nil && !c.mayBeErased(look) {
				f.gone(c, t.seen, look)
			}
			t.open = append(t.open, look)
		}
	}
}

// lost is W2.
func (f *Finding) lost(c *copies, t *copyTenure, look *history.Op) {
	epoch, dead := look.Invoke.Epoch, c.mayForget(look.Return)
	missing := c.below(dead, epoch).Without(look.Complete.Values, 1<<20)
	if look.Invoke.F == history.List || look.Invoke.F == history.Read && epoch > dead {
		missing = append(missing, t.due(look.Call).Without(look.Complete.Values, 1<<20)...)
	}
	missing = slices.DeleteFunc(missing, c.told.Has) // what is lost is missing from every look after that
	if len(missing) == 0 {
		return
	}
	for _, v := range missing {
		c.told.Add(v)
	}
	w := c.writes[missing[0]]
	f.violate(Violation{
		Rule: "W2", Claim: ClaimB, Key: c.key, From: w.Return, To: look.Return,
		Sentence: fmt.Sprintf("write %d of %s, acknowledged by %s by %s, is missing from what %s %s from %s to %s",
			missing[0], c.key, by(w), at(w.Return), by(look), didLook(look), at(look.Call), at(look.Return)),
		Amount: fmt.Sprintf("%d acknowledged writes missing: %v", len(missing), ranges(history.SetOf(missing...))),
	}, w.Complete, look.Invoke, look.Complete)
}

// phantoms is W3. What an earlier look of no higher epoch saw has been judged.
func (f *Finding) phantoms(c *copies, look *history.Op) {
	var judged history.Set
	if was := c.judged; was != nil && was.Invoke.Epoch <= look.Invoke.Epoch && was.Return <= look.Return {
		judged = was.Complete.Values
	}
	if c.judged == nil || c.judged.Invoke.Epoch <= look.Invoke.Epoch {
		c.judged = look
	}
	for _, v := range look.Complete.Values.Without(judged, 1<<20) {
		w := c.writes[v]
		if w != nil && w.Outcome != history.Fail && w.Call <= look.Return && w.Invoke.Epoch <= look.Invoke.Epoch {
			continue
		}
		what := "which was never written"
		var wrote *history.Event
		if w != nil {
			what = fmt.Sprintf("which %s wrote from %s on", by(w), at(w.Call))
			wrote = w.Invoke
			if w.Outcome == history.Fail {
				what, wrote = "whose write was definitely refused at "+at(w.Return), w.Complete
			}
		}
		f.violate(Violation{
			Rule: "W3", Claim: ClaimB, Key: c.key,
			Sentence: fmt.Sprintf("%s %s write %d of %s by %s, %s", by(look), didLook(look), v, c.key, at(look.Return), what),
		}, look.Complete, wrote)
		return
	}
}

// twice is W7.
func (f *Finding) twice(c *copies, look *history.Op) {
	if len(look.Complete.Twice) == 0 || c.told.Has(look.Complete.Twice[0].First) {
		return
	}
	v := look.Complete.Twice[0].First
	c.told.Add(v)
	f.violate(Violation{
		Rule: "W7", Claim: ClaimB, Key: c.key, Amount: fmt.Sprintf("values more than once: %v", ranges(look.Complete.Twice)),
		Sentence: fmt.Sprintf("%s %s write %d of %s more than once by %s", by(look), didLook(look), v, c.key, at(look.Return)),
	}, look.Complete)
}

// stale is W4. What an earlier look of the same epoch saw has been judged.
func (f *Finding) stale(c *copies, t *copyTenure, look *history.Op) {
	if t.base == nil || look == t.base {
		return
	}
	judged := t.base
	if t.seen != nil {
		judged = t.seen
	}
	for _, v := range look.Complete.Values.Without(judged.Complete.Values, 1<<20) {
		w := c.writes[v]
		if w == nil || w.Invoke.Epoch >= look.Invoke.Epoch || t.base.Complete.Values.Has(v) {
			continue
		}
		f.violate(Violation{
			Rule: "W4", Claim: ClaimB, Key: c.key,
			Sentence: fmt.Sprintf("write %d of %s by %s at epoch %d landed in the copy of epoch %d of %s, whose recovery at %s had not found it: it was read there at %s",
				v, c.key, w.Invoke.Owner, w.Invoke.Epoch, look.Invoke.Epoch, look.Invoke.Owner, at(t.base.Return), at(look.Return)),
		}, look.Complete, t.base.Complete, w.Invoke)
		return
	}
}

// gone is W5.
func (f *Finding) gone(c *copies, before, look *history.Op) {
	missing := before.Complete.Values.Without(look.Complete.Values, 10)
	if len(missing) == 0 {
		return
	}
	f.violate(Violation{
		Rule: "W5", Claim: ClaimB, Key: c.key, From: before.Return, To: look.Return,
		Sentence: fmt.Sprintf("write %d of %s was in what %s read by %s, and is gone from what %s read by %s",
			missing[0], c.key, by(before), at(before.Return), by(look), at(look.Return)),
		Amount: fmt.Sprintf("at least %d writes gone", len(missing)),
	}, before.Complete, look.Complete)
}

// sealFell is W6.
func (f *Finding) sealFell(c *copies) {
	for _, v := range slices.Sorted(maps.Keys(c.writes)) {
		w := c.writes[v]
		if w.Complete == nil || w.Complete.Sealed == 0 || w.Complete.Sealed >= w.Invoke.Epoch {
			continue
		}
		f.violate(Violation{
			Rule: "W6", Claim: ClaimB, Key: c.key,
			Sentence: fmt.Sprintf("%s found %s sealed below epoch %d when it wrote %d at %s, though it had sealed everything below its own epoch %d before",
				w.Invoke.Owner, c.key, w.Complete.Sealed, v, at(w.Answered()), w.Invoke.Epoch),
		}, w.Complete, w.Invoke)
		return
	}
}

// by says who asked, or who answered for a fleet, and under which epoch.
func by(op *history.Op) string {
	who, epoch := op.Invoke.Owner, op.Invoke.Epoch
	if who == "" {
		who = "an unknown owner, through " + op.Invoke.Node + ","
		if op.Complete != nil {
			who, epoch = cmp.Or(op.Complete.Owner, who), op.Complete.Epoch
		}
	}
	if epoch == 0 {
		return who
	}
	return fmt.Sprintf("%s at epoch %d", who, epoch)
}

// ranges writes a set as in "134, 151-154".
func ranges(s history.Set) string {
	text, _ := s.MarshalText() // never fails
	return strings.ReplaceAll(string(text), ",", ", ")
}

func didLook(op *history.Op) string {
	if op.Invoke.F == history.Recover {
		return "recovered"
	}
	return "read"
}

// copies is what happened to the durable copies of one key. Looks are judged in
// their order, so that what was found out for one need not be for the next: a
// long run with one key takes no longer for each of them than a short one.
type copies struct {
	key     string
	writes  map[uint64]*history.Op // by value
	looks   []*history.Op          // answered reads and recoveries, by invocation
	tenures map[uint64]*copyTenure // by epoch
	epochs  []uint64               // of tenures, in order
	sent    []forgotten            // by the instants at which forgets were sent, but for those that surely had no effect
	over    []forgotten            // by those at which they were answered
	deletes []*history.Op          // requests to delete the tenant
	deleted []forgotten            // like over, for deletions

	told   history.Set // values of which it was told that they are lost, or there twice
	judged *history.Op // the newest look of the highest epoch
	live   liveSet     // of the newest look
	dead   liveSet     // all writes that were forgotten by the newest look
}

// A copyTenure is one tenure's part in it.
type copyTenure struct {
	base  *history.Op   // the recovery that its copy started from
	wrote []uint64      // values, acknowledged or not
	acked []*history.Op // acknowledged writes, by their acknowledgement
	added int           // so many of them are in values
	value history.Set
	seen  *history.Op   // the newest look that is over
	open  []*history.Op // looks that were not when the newest was asked for
}

func (t *copyTenure) acknowledged() []uint64 {
	values := make([]uint64, len(t.acked))
	for i, w := range t.acked {
		values[i] = w.Invoke.Value
	}
	return values
}

// due returns the writes that were acknowledged before an instant, which never
// goes back.
func (t *copyTenure) due(before time.Duration) history.Set {
	for ; t.added < len(t.acked) && t.acked[t.added].Return < before; t.added++ {
		t.value.Add(t.acked[t.added].Invoke.Value)
	}
	return t.value
}

// A liveSet has writes of the epochs above one and below another.
type liveSet struct {
	dead, epoch uint64
	values      history.Set
}

// below returns the writes that were acknowledged between two epochs, without
// those of either.
func (c *copies) below(dead, epoch uint64) history.Set {
	if c.live.dead == dead && c.live.epoch <= epoch {
		c.extend(&c.live, epoch, (*copyTenure).acknowledged)
		return c.live.values
	}
	anew := liveSet{dead: dead, epoch: dead + 1}
	c.extend(&anew, epoch, (*copyTenure).acknowledged)
	if epoch >= c.live.epoch { // else it is of one that has been succeeded already
		c.live = anew
	}
	return anew.values
}

// upTo returns all writes up to an epoch that was forgotten, which never falls.
func (c *copies) upTo(epoch uint64) history.Set {
	c.extend(&c.dead, epoch+1, func(t *copyTenure) []uint64 { return t.wrote })
	return c.dead.values
}

// extend adds the writes of the epochs up to another one.
func (c *copies) extend(l *liveSet, epoch uint64, writes func(*copyTenure) []uint64) {
	i, _ := slices.BinarySearch(c.epochs, l.epoch)
	for ; i < len(c.epochs) && c.epochs[i] < epoch; i++ {
		for _, v := range writes(c.tenures[c.epochs[i]]) {
			l.values.Add(v)
		}
	}
	l.epoch = max(l.epoch, epoch)
}

// Forgotten is the highest epoch that was to be forgotten by an instant.
type forgotten struct {
	at    time.Duration
	epoch uint64
	by    *history.Op
}

// copiesByKey sorts a history's operations on the durable layer.
func copiesByKey(h *history.History) map[string]*copies {
	all := make(map[string]*copies)
	for key, ops := range h.ByKey() {
		c := &copies{key: key, writes: make(map[uint64]*history.Op), tenures: make(map[uint64]*copyTenure)}
		for _, op := range ops {
			c.add(op)
		}
		if len(c.writes) == 0 && len(c.looks) == 0 {
			continue
		}
		c.epochs = slices.Sorted(maps.Keys(c.tenures))
		for _, t := range c.tenures {
			slices.SortFunc(t.acked, func(a, b *history.Op) int { return cmp.Compare(a.Return, b.Return) })
		}
		c.finishDeletions()
		c.sent, c.over = highest(c.sent), highest(c.over)
		all[key] = c
	}
	return all
}

func (c *copies) tenure(epoch uint64) *copyTenure {
	t := c.tenures[epoch]
	if t == nil {
		t = &copyTenure{}
		c.tenures[epoch] = t
	}
	return t
}

func (c *copies) add(op *history.Op) {
	switch e := op.Invoke; e.F {
	case history.Write, history.Put:
		c.writes[e.Value] = op
		t := c.tenure(e.Epoch)
		t.wrote = append(t.wrote, e.Value)
		if op.Outcome == history.OK {
			t.acked = append(t.acked, op)
		}
	case history.Read, history.Recover, history.List:
		if op.Outcome != history.OK {
			return // it was not acted on
		}
		c.looks = append(c.looks, op)
		if t := c.tenure(e.Epoch); e.F == history.Recover && t.base == nil {
			t.base = op
		}
	case history.Delete:
		c.deletes = append(c.deletes, op)
	case history.Erase:
		c.addErase(op)
	case history.Forget, history.Release:
		if op.Outcome == history.Fail || e.F == history.Release && (!e.Forget || e.Epoch == 0) {
			return
		}
		c.sent = append(c.sent, forgotten{op.Call, e.Epoch, op})
		if op.Outcome == history.OK {
			c.over = append(c.over, forgotten{op.Return, e.Epoch, op})
		}
	}
}

// highest sorts forgets by their instants, and has each say the highest epoch so
// far.
func highest(all []forgotten) []forgotten {
	slices.SortStableFunc(all, func(a, b forgotten) int { return cmp.Compare(a.at, b.at) })
	for i := range all {
		if i > 0 && all[i-1].epoch >= all[i].epoch {
			all[i].epoch, all[i].by = all[i-1].epoch, all[i-1].by
		}
	}
	return all
}

// forgottenBy returns the highest epoch whose forget was answered before the
// instant, and its operation.
func forgottenBy(over []forgotten, t time.Duration) (uint64, *history.Op) {
	i, _ := slices.BinarySearchFunc(over, t, func(f forgotten, t time.Duration) int { return cmp.Compare(f.at, t) })
	if i == 0 {
		return 0, nil
	}
	return over[i-1].epoch, over[i-1].by
}

// mayForget returns the highest epoch whose forget was sent by the instant: what
// may be dead by then.
func (c *copies) mayForget(t time.Duration) uint64 {
	i, _ := slices.BinarySearchFunc(c.sent, t+1, func(f forgotten, t time.Duration) int { return cmp.Compare(f.at, t) })
	if i == 0 {
		return 0
	}
	return c.sent[i-1].epoch
}

// Forgets is the checker of forgetting. F1: what is recovered or read after a
// forget was answered comes from no copy of the forgotten epochs, and has none
// of their writes. F2: the forgotten epoch that the store tells for a key
// never falls from one answer to a later one. F3: nothing is forgotten that
// nobody asked to forget: a tenure's recovery may count an epoch as dead only
// if a forget of it, or of a higher one, was sent. It can't see a forgotten
// epoch that fell and that nobody asked for before it rose again.
var Forgets = Checker{
	Name:  "forgets",
	Sees:  "forgotten data that is read back, a forgotten epoch that decreases or was not requested",
	Blind: "anything unrelated to forgetting",
	Needs: history.TellsOps,
	Whole: true,
	check: checkForgets,
}

func checkForgets(h *history.History, f *Finding) {
	all := copiesByKey(h)
	for _, key := range keysOf(all) {
		for _, look := range all[key].looks {
			if look.Invoke.F == history.List {
				continue // a fleet forgets nothing
			}
			f.Looked++
			f.readBack(all[key], look)
			f.unasked(all[key], look)
		}
	}
	ops := h.ByKey()
	for _, key := range keysOf(ops) {
		if h.Terms.Tell(history.TellsDemand) {
			// A read of a sleeping tenant's key returns the floor, which its next grant ignores.
			ops[key] = slices.DeleteFunc(ops[key], func(op *history.Op) bool { return op.Invoke.F == history.Get })
		}
		f.falling(key, ops[key])
	}
}

// readBack is F1.
func (f *Finding) readBack(c *copies, look *history.Op) {
	dead, forget := forgottenBy(c.over, look.Call)
	if forget == nil || look.Invoke.Epoch <= dead {
		return // a tenure that is itself dead may look at its own copy
	}
	if from := look.Complete.Copy; from != 0 && from <= dead {
		f.violate(Violation{
			Rule: "F1", Claim: ClaimB, Key: c.key,
			Sentence: fmt.Sprintf("%s %s at epoch %d the copy of epoch %d of %s from %s, after epoch %d was forgotten at %s",
				look.Invoke.Owner, didLook(look), look.Invoke.Epoch, from, c.key, at(look.Call), dead, at(forget.Return)),
		}, look.Complete, forget.Complete)
		return
	}
	if v, found := look.Complete.Values.Common(c.upTo(dead)); found {
		w := c.writes[v]
		f.violate(Violation{
			Rule: "F1", Claim: ClaimB, Key: c.key,
			Sentence: fmt.Sprintf("%s %s at epoch %d write %d of %s at %s, which was written at epoch %d, forgotten at %s",
				look.Invoke.Owner, didLook(look), look.Invoke.Epoch, v, c.key, at(look.Return), w.Invoke.Epoch, at(forget.Return)),
		}, look.Complete, forget.Complete, w.Invoke)
	}
}

// unasked is F3, as far as it cost writes.
func (f *Finding) unasked(c *copies, look *history.Op) {
	claimed, asked := look.Invoke.Forgotten, c.mayForget(look.Call)
	if claimed <= asked {
		return
	}
	for _, w := range c.writes {
		if w.Outcome == history.OK && w.Invoke.Epoch > asked && w.Invoke.Epoch <= claimed && w.Return < look.Call {
			f.violate(Violation{
				Rule: "F3", Claim: ClaimB, Key: c.key,
				Sentence: fmt.Sprintf("%s treated epoch %d of %s as forgotten at %s, including write %d of epoch %d, but no forget was requested",
					look.Invoke.Owner, claimed, c.key, at(look.Call), w.Invoke.Value, w.Invoke.Epoch),
			}, look.Invoke, w.Complete)
			return
		}
	}
}

// falling is F2. Only answers that come from the log or from a confirmed read
// are in order; local reads may be old.
func (f *Finding) falling(key string, ops []*history.Op) {
	var highest *history.Op
	for _, op := range answersInOrder(ops) {
		f.Looked++
		for _, before := range op.before {
			if highest == nil || before.Complete.Forgotten > highest.Complete.Forgotten {
				highest = before
			}
		}
		if highest != nil && op.Complete.Forgotten < highest.Complete.Forgotten {
			f.violate(Violation{
				Rule: "F2", Claim: ClaimB, Key: key, From: highest.Return, To: op.Return,
				Sentence: fmt.Sprintf("the forgotten epoch of %s fell from %d, reported at %s, to %d, reported at %s",
					key, highest.Complete.Forgotten, at(highest.Return), op.Complete.Forgotten, at(op.Return)),
			}, op.Complete, highest.Complete)
		}
	}
}
