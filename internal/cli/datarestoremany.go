package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/holder"
)

// The outcomes of restoring one of many tenants.
const (
	outcomeRestored  = "restored"
	outcomePlanned   = "to_restore"       // in a plan or a dry run
	outcomeEarlier   = "already_restored" // by an earlier command
	outcomeKept      = "changed_later"    // after an earlier command or --changed-before, and therefore kept
	outcomeNewer     = "created_later"
	outcomeNoHistory = "no_history"
)

func (d *dataCall) restoreMany(ctx context.Context) error {
	switch {
	case d.at.Bookmark != "":
		return d.usage("--at %s is a bookmark, which belongs to one tenant; give a time", d.at.Bookmark)
	case *d.all && !d.given("at"):
		return d.usage("--at TIME is missing")
	case d.given("changed-before") && !d.changedBefore.After(d.at.Time):
		return d.usage("--changed-before must be later than --at")
	}
	return d.withRun(ctx, func(m *manyCall, h runHeader) (err error) {
		if m.run, err = m.chooseRestore(ctx, h); err != nil {
			return err
		}
		if err := m.checkRestore(ctx, m.run); err != nil {
			return err
		}
		suffix := ""
		if *m.orEarliest && !m.run.OrEarliest {
			suffix = " --or-earliest"
		}
		*m.orEarliest = *m.orEarliest || m.run.OrEarliest
		if !m.run.At.IsZero() && !m.run.Undo {
			m.out.note("the selected time is %s", m.run.At.Local().Format(historyLayout))
		}
		if err := m.start(ctx, "restore", suffix); err != nil {
			return err
		}
		return m.restoreRun(ctx)
	})
}

// restoreRun records a decision for every tenant that lacks one, and only then changes any.
func (m *manyCall) restoreRun(ctx context.Context) error {
	unplanned, err := m.completePlan(ctx)
	if err != nil {
		return err
	}
	planned := slices.DeleteFunc(m.names(), func(name string) bool { return m.run.plan[name].Outcome == "" })
	counts, err := m.eachChange(ctx, "restoring", planned, m.restoreTenant)
	complete := counts.total() == len(planned)
	counts[outcomeFailed] += unplanned
	if complete && counts[outcomeFailed] > 0 {
		err = fmt.Errorf("%d of %d tenants failed", counts[outcomeFailed], len(m.run.tenants))
	}
	if err == nil && !*m.dryRun && !m.run.finished {
		err = m.journal.record(ctx, m.run, runPart{Finished: true})
	}
	return cmp.Or(m.summarizeRestore(counts), err)
}

// completePlan returns the number of tenants for which it has reported a failure.
func (m *manyCall) completePlan(ctx context.Context) (failed int, err error) {
	open := slices.DeleteFunc(m.names(), func(name string) bool { return m.run.plan[name].Outcome != "" })
	if len(open) == 0 {
		return 0, nil
	}
	decide, err := m.planner(ctx)
	if err != nil {
		return 0, err
	}
	var (
		mu        sync.Mutex
		decisions []tenantResult
	)
	counts, err := m.eachTenant(ctx, "planning", open, func(ctx context.Context, r *tenantResult, idle func()) error {
		decision := tenantResult{Key: r.Key}
		if err := decide(ctx, &decision, idle); err != nil {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		decisions = append(decisions, decision)
		return nil
	}, nil)
	if counts.total() < len(open) {
		return 0, err
	}
	m.run.add(runPart{Plan: decisions})
	if *m.dryRun {
		return counts[outcomeFailed], nil
	}
	if m.run.Undo { // a later call may ask for the whole undo
		decisions = slices.DeleteFunc(decisions, func(r tenantResult) bool { return r.Outcome == outcomeUnchanged })
	}
	for batch := range slices.Chunk(decisions, tenantsPerPart) {
		if err := m.journal.record(ctx, m.run, runPart{Plan: batch}); err != nil {
			return 0, err
		}
	}
	return counts[outcomeFailed], nil
}

// restoreTenant carries out the decision for a tenant.
func (m *manyCall) restoreTenant(ctx context.Context, r *tenantResult, idle func()) error {
	*r = m.run.plan[r.Key]
	switch {
	case r.Outcome == outcomeEarlier: // it will be woken, which must not create it
		return m.noteDeletion(ctx, r)
	case r.Outcome == outcomeUnchanged && m.run.recorded && !m.run.Undo:
		if current, err := newestPoint(ctx, m.store, r.Key); err == nil && current.Bookmark != r.At.Bookmark {
			r.Outcome = outcomeKept
		}
		return nil
	case r.Outcome != outcomePlanned:
		return nil
	}
	earlier, err := m.changeOnce(ctx, r, idle, func(lease *holder.Lease, sealed *durable.Sealed, announce func(uint64) error) (err error) {
		if *m.dryRun {
			return findDueJobs(ctx, m.store, r)
		}
		_, last, _ := strings.Cut(r.At.Bookmark, "-")
		seq, _ := strconv.ParseUint(last, 10, 64) // the store has written it
		if err := announce(seq); err != nil {
			return err
		}
		if sealed == nil {
			_, err = m.store.RestoreAt(ctx, r.Key, lease, r.At)
		} else {
			_, err = sealed.RestoreAt(ctx, r.At)
		}
		r.Outcome = outcomeRestored
		return err
	})
	switch {
	case errors.Is(err, durable.ErrNotFound) && m.run.Undo:
		return fmt.Errorf("it %w", errDeleted)
	case errors.Is(err, durable.ErrNotFound):
		r.Outcome, r.Undo = outcomeDeleted, ""
		return nil
	case err != nil || earlier == nil:
		return err
	}
	r.Outcome, r.Undo = outcomeEarlier, earlier.Before
	current, err := newestPoint(ctx, m.store, r.Key)
	if current.Bookmark != earlier.After {
		r.Outcome = outcomeKept
	}
	return err
}

// noteDeletion changes a tenant's outcome if it no longer exists.
func (m *manyCall) noteDeletion(ctx context.Context, r *tenantResult) error {
	exists, err := m.store.Exists(ctx, r.Key)
	if err == nil && !exists {
		r.Outcome, r.Undo = outcomeDeleted, ""
	} else if !errors.Is(err, durable.ErrDamaged) {
		return err
	}
	return nil
}

// summarizeRestore prints the counts, and the command that undoes the run.
func (m *manyCall) summarizeRestore(n outcomes) error {
	if m.out.json() {
		return m.out.object(n)
	}
	did := "restored"
	if *m.dryRun {
		did = "would restore"
	}
	m.out.note("%s %s; %d restored earlier, %d unchanged, %d changed later, %d created later, %d without a history, %d failed", did,
		tenantCount(n[outcomeRestored]+n[outcomePlanned]), n[outcomeEarlier], n[outcomeUnchanged], n[outcomeKept], n[outcomeNewer], n[outcomeNoHistory], n[outcomeFailed])
	if n[outcomeKept] > 0 && m.run.Undo {
		m.out.note("tenants that have changed after an earlier undo are kept")
	} else if n[outcomeKept] > 0 {
		m.out.note("tenants that have changed after an earlier restore or after --changed-before are kept; to restore them too, add --again")
	}
	if n[outcomeNoHistory] > 0 {
		m.out.note("tenants without a history have not been opened since the retention was set, and are left as they are")
	}
	if !*m.dryRun && n[outcomeRestored]+len(m.run.changes) > 0 {
		m.noteUndo()
	}
	return nil
}

// chooseRestore returns the run that the flags continue, or a new one.
func (m *manyCall) chooseRestore(ctx context.Context, h runHeader) (*dataRun, error) {
	switch {
	case m.given("run") && *m.undo:
		return m.chooseUndo(ctx, h)
	case m.given("run") && h.isEdit():
		return nil, m.usage("run %s is an edit; add --undo, or continue it with 'tenure data edit'", h.ID)
	case m.given("run"):
		r, err := m.journal.load(ctx, h)
		if err != nil || !*m.again {
			return r, err
		}
		h.Began, h.KeepAfter, h.Again = time.Now(), time.Time{}, true
		return newRun(h, r.tenants), nil
	}
	h.At, h.ChangedBefore, h.OrEarliest, h.Again = m.at.Time, m.changedBefore, *m.orEarliest, *m.again
	last, _ := m.journal.latest(func(other runHeader) bool { return other.Selection == h.Selection && other.Command == "" })
	if m.relative && !h.Again && h.ChangedBefore.IsZero() && last.Began.After(h.At) {
		return nil, m.usage(relativeTimeRepeated)
	}
	if *m.undo {
		return m.chooseUndoByFlags(ctx, h)
	}
	if h.Again {
		return m.newRun(ctx, h)
	}
	h.KeepAfter = h.ChangedBefore
	if !last.repeats(h) {
		return m.newRun(ctx, h)
	}
	r, err := m.journal.load(ctx, last)
	if err != nil {
		return nil, err
	}
	switch reverted, err := m.isReverted(ctx, r); {
	case err != nil:
		return nil, err
	case reverted:
	case last.ChangedBefore.Equal(h.ChangedBefore):
		return r, nil
	case h.KeepAfter.IsZero():
		h.KeepAfter = last.Began
	}
	return m.newRun(ctx, h)
}

// repeats reports whether both runs restore the same tenants to the same time.
func (h runHeader) repeats(other runHeader) bool {
	return h.Selection == other.Selection && h.At.Equal(other.At) && h.Undo == other.Undo && h.Command == other.Command
}

// isReverted reports whether later restores have replaced all that a run has restored, as when
// its output was given to --tenants.
func (m *manyCall) isReverted(ctx context.Context, r *dataRun) (reverted bool, err error) {
	for key := range r.changes {
		c, err := r.applied(ctx, m.store, key)
		if isGeneral(err) {
			return false, err
		} else if c == nil {
			continue
		}
		since, err := changesSince(ctx, m.store, key, c.Before)
		if err != nil || since.restore.Bookmark == c.After {
			return false, err
		}
		reverted = true
	}
	return reverted, nil
}

// chooseUndo continues the undo of a run. It starts one if there is none, or if that was undone too.
func (m *manyCall) chooseUndo(ctx context.Context, of runHeader) (*dataRun, error) {
	whole := !m.given("run")
	if undo, ok := m.journal.undoOf(of.ID); ok {
		if _, redone := m.journal.undoOf(undo.ID); !redone {
			undo.Whole = undo.Whole || whole
			return m.journal.load(ctx, undo)
		}
	}
	r, err := m.journal.load(ctx, of)
	if err != nil {
		return nil, err
	}
	return newRun(runHeader{Began: time.Now(), Selection: of.Selection, Undo: true, Undoes: of.ID, Whole: whole}, r.tenants), nil
}

// chooseUndoByFlags undoes the latest restore that had the flags of h.
func (m *manyCall) chooseUndoByFlags(ctx context.Context, h runHeader) (*dataRun, error) {
	if of, ok := m.journal.latest(h.repeats); ok {
		return m.chooseUndo(ctx, of)
	}
	m.warn("no restore with these flags has a record, so this undoes each tenant's latest restore if that selected the same state")
	h.Undo, h.Again = true, false
	if undo, ok := m.journal.latest(h.repeats); ok {
		if _, redone := m.journal.undoOf(undo.ID); !redone {
			return m.journal.load(ctx, undo)
		}
	}
	return m.newRun(ctx, h)
}
