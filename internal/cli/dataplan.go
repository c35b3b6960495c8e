package cli

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/durable/sqlitedb"
	"example.com/tenure/holder"
	"example.com/tenure/internal/input"
	"example.com/tenure/internal/sqlitehook"
)

// planner returns the job that decides what the run does with a tenant.
func (m *manyCall) planner(ctx context.Context) (tenantJob, error) {
	switch {
	case !m.run.Undo:
		return m.planRestore, nil
	case m.run.Undoes == "":
		return m.planUnrecordedUndo, nil
	}
	h, err := m.journal.find(m.run.Undoes)
	if err != nil {
		return nil, err
	}
	of, err := m.journal.load(ctx, h)
	return func(ctx context.Context, r *tenantResult, idle func()) error { return m.planUndo(ctx, of, r, idle) }, err
}

// findTarget sets the state that the flags select for a tenant, or else its outcome.
func (m *manyCall) findTarget(ctx context.Context, r *tenantResult) (err error) {
	r.At, err = m.target(ctx, m.store, r.Key, durable.Point{Bookmark: m.run.tenants[r.Key], Time: m.run.At})
	switch {
	case m.run.Selection != selectAll && errors.Is(err, durable.ErrNotFound):
		return m.list.noSuchTenant(r.Key)
	case m.run.Selection != selectAll:
		return err
	case errors.Is(err, errCreatedLater):
		r.Outcome = outcomeNewer
	case errors.Is(err, durable.ErrNoHistory):
		r.Outcome = outcomeNoHistory
	case errors.Is(err, durable.ErrNotFound):
		r.Outcome = outcomeDeleted
	default:
		return err
	}
	return nil
}

func (m *manyCall) planRestore(ctx context.Context, r *tenantResult, _ func()) error {
	if err := m.findTarget(ctx, r); err != nil || r.Outcome != "" {
		return err
	}
	since, err := m.decide(ctx, r)
	if err != nil {
		return err
	}
	keepAfter := m.run.KeepAfter
	if m.run.recorded && (keepAfter.IsZero() || keepAfter.After(m.run.Began)) { // the first call did not get this far
		keepAfter = m.run.Began
	}
	switch {
	case r.Outcome == outcomePlanned && !keepAfter.IsZero() && since.first.Time.After(keepAfter):
		r.Outcome = outcomeKept
	case (r.Outcome == outcomeEarlier || r.Outcome == outcomeKept) && !m.followsAnotherRun():
		r.Undo = since.replaced.Bookmark // so that the output of the last call undoes all calls
	}
	return nil
}

// followsAnotherRun reports whether a run with another time may have restored a tenant to the same state.
func (m *manyCall) followsAnotherRun() bool {
	_, found := m.journal.latest(func(h runHeader) bool {
		return h.Selection == m.run.Selection && h.Command == "" && !h.repeats(m.run.runHeader) && h.Began.After(m.run.At)
	})
	return found
}

// decide sets the outcome of restoring a tenant to r.At. If its latest restore has already
// brought that state back, it keeps the writes that followed.
func (m *manyCall) decide(ctx context.Context, r *tenantResult) (laterStates, error) {
	// History omits lost states, whereas this fails if the current one is lost.
	current, _ := m.store.PointAt(ctx, r.Key, durable.Point{Time: time.Now().AddDate(100, 0, 0)})
	if current.Bookmark == r.At.Bookmark {
		r.Outcome = outcomeUnchanged
		return laterStates{}, nil
	}
	since, err := changesSince(ctx, m.store, r.Key, r.At.Bookmark)
	switch done := since.restore.Restored == r.At.Bookmark; {
	case done && current.Bookmark == since.restore.Bookmark:
		r.Outcome = outcomeEarlier
	case done && !m.run.Again:
		r.Outcome = outcomeKept
	default:
		r.Outcome = outcomePlanned
	}
	return since, err
}

// planUndo selects the state that a run has recorded before it changed the tenant.
func (m *manyCall) planUndo(ctx context.Context, of *dataRun, r *tenantResult, idle func()) error {
	c, err := of.applied(ctx, m.store, r.Key)
	if err == nil && c == nil && len(of.changes[r.Key]) > 0 && !*m.dryRun {
		// The swap of a paused or killed command could still arrive until a seal.
		err = m.withSeal(ctx, r.Key, idle, func(*holder.Lease, *durable.Sealed) (err error) {
			c, err = of.applied(ctx, m.store, r.Key)
			return err
		})
	}
	decision, before := of.plan[r.Key], ""
	if c != nil {
		before = c.Before
	} else if m.run.Whole {
		before = decision.Undo
	}
	if err == nil && before != "" {
		r.At, err = m.store.PointAt(ctx, r.Key, durable.Point{Bookmark: before})
	}
	switch {
	case errors.Is(err, durable.ErrNotFound):
		return fmt.Errorf("it %w", errDeleted)
	case err != nil:
		return err
	case before != "":
		_, err = m.decide(ctx, r)
		return err
	}
	r.Outcome = outcomeUnchanged
	if decision.Outcome == "" {
		return nil
	}
	return m.noteDeletion(ctx, r) // a job that the run brought back may have deleted it
}

// planUnrecordedUndo undoes a restore by 0.4.0, which shows only in the tenants' histories.
func (m *manyCall) planUnrecordedUndo(ctx context.Context, r *tenantResult, _ func()) error {
	err := m.findTarget(ctx, r)
	expired := errors.Is(err, errBeginsLater)
	if err != nil && !expired || r.Outcome != "" {
		return err
	}
	since, err := changesSince(ctx, m.store, r.Key, r.At.Bookmark)
	switch {
	case err != nil:
		return err
	case since.replaced.Bookmark == "":
		r.Outcome = outcomeUnchanged
	case expired:
		return fmt.Errorf("%w, so its restore at %s may be another; to undo that, restore it to bookmark %s", errBeginsLater, pointTime(since.restore), since.replaced.Bookmark)
	case since.restore.Restored == r.At.Bookmark:
		r.Outcome, r.At = outcomePlanned, since.replaced
	default:
		r.Outcome = outcomeUnchanged
	}
	return nil
}

// laterStates describes what followed a state of a tenant. A field is zero if there is no such
// state, or if damage hides it.
type laterStates struct {
	first    durable.Point
	restore  durable.Point // the state that the latest restore has made
	replaced durable.Point // and the one that it has replaced
}

func changesSince(ctx context.Context, store *durable.Store, key, bookmark string) (s laterStates, err error) {
	var later durable.Point
	for p, err := range store.History(ctx, key) {
		if errors.Is(err, durable.ErrDamaged) {
			break
		} else if err != nil {
			return s, err
		}
		if later.Restored != "" && s.restore.Bookmark == "" {
			s.restore, s.replaced = later, p
		}
		if p.Bookmark == bookmark {
			s.first = later
			break
		}
		later = p
	}
	return s, nil
}

// findDueJobs counts the jobs that would run immediately after a restore to r.At. It finds none
// if the tenant is not a SQLite database.
func findDueJobs(ctx context.Context, store *durable.Store, r *tenantResult) error {
	work, err := newWorkDir()
	if err != nil {
		return err
	}
	defer work.remove()
	path := work.path("tenant.db")
	if err := sqlitedb.ExportAt(ctx, store, r.Key, path, r.At); errors.Is(err, sqlitedb.ErrNotDatabase) {
		return nil
	} else if err != nil {
		return err
	}
	summary, err := sqlitehook.Inspect(path, time.Now())
	if err != nil { // the restore itself would succeed
		r.Warnings = []string{fmt.Sprintf("cannot read the jobs of %s: %v", nameCell(r.Key), err)}
	}
	r.DueJobs = summary.DueJobs
	return nil
}

// describePlan returns a dry run's line for a tenant.
func describePlan(r tenantResult) string {
	text := fmt.Sprintf("would restore %s to %s", nameCell(r.Key), describePoint(r.At))
	var jobs []string
	for _, name := range slices.Sorted(maps.Keys(r.DueJobs)) {
		jobs = append(jobs, fmt.Sprintf("%s (%d)", input.Escape(name), r.DueJobs[name]))
	}
	if len(jobs) > 0 {
		text += "; these jobs would run immediately: " + strings.Join(jobs, ", ")
	}
	return text
}
