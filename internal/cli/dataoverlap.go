package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/internal/input"
)

// This file relates a command to the earlier runs that selected some of its tenants.

func (h runHeader) isEdit() bool { return h.Command != "" }

// overlapping returns the runs that share a tenant with a selection and may have changed any,
// newest first.
func (m *manyCall) overlapping(ctx context.Context, tenants map[string]string) (runs []*dataRun, err error) {
	for _, h := range slices.Backward(m.journal.headers) {
		r, err := m.journal.load(ctx, h)
		if errors.Is(err, durable.ErrDamaged) { // it must not prevent other repairs
			m.warn(fmt.Sprintf("ignoring run %s, whose record is damaged", h.ID))
			continue
		} else if err != nil {
			return nil, err
		}
		if (len(r.changes) > 0 || r.Undo) && r.covers(tenants, nil) {
			runs = append(runs, r)
		}
	}
	return runs, nil
}

// covers reports whether a run has selected one of the tenants, and no later run has taken that
// tenant over.
func (r *dataRun) covers(tenants map[string]string, later []*dataRun) bool {
	for name := range tenants {
		takesOver := func(l *dataRun) bool { return l.selects(name) && l.supersedes(r.runHeader) }
		if r.selects(name) && !slices.ContainsFunc(later, takesOver) {
			return true
		}
	}
	return false
}

// supersedes reports whether a run is meant to take the place of an earlier one. An unrelated edit
// needs --again too, so that flag alone does not say so.
func (h runHeader) supersedes(earlier runHeader) bool {
	if !earlier.isEdit() {
		return !h.isEdit()
	}
	return h.Again && (h.Command == earlier.Command || h.Replaces == earlier.ID)
}

func (r *dataRun) selects(name string) bool {
	_, ok := r.tenants[name]
	return ok
}

// isUndone reports whether a run has an undo that was not undone in turn.
func (j *runJournal) isUndone(id string) bool {
	undo, ok := j.undoOf(id)
	return ok && !j.isUndone(undo.ID)
}

// unfinished returns the newest of the overlapping runs that is still to be continued, or nil.
func (m *manyCall) unfinished(ctx context.Context, runs []*dataRun, tenants map[string]string) (*dataRun, error) {
	for i, r := range runs {
		if r.finished || m.journal.isUndone(r.ID) || !r.covers(tenants, runs[:i]) {
			continue
		}
		if r.isEdit() || len(r.plan) == 0 {
			return r, nil
		}
		for name, decision := range r.plan { // 0.5.0 does not record the end of a restore
			if decision.Outcome != outcomePlanned {
				continue
			}
			c, err := r.applied(ctx, m.store, name)
			if isGeneral(err) {
				return nil, err
			}
			if c == nil && err == nil {
				return r, nil
			}
		}
	}
	return nil, nil
}

// refuseOverlap prints the operator's two choices. again has the flags that select the tenants.
func (m *manyCall) refuseOverlap(r *dataRun, again string) error {
	resume := "restore --run " + r.ID + m.repeated
	advice := ""
	if r.isEdit() {
		command := " -- ITS_COMMAND" // this one may not be meant for that run's other tenants
		if r.Selection == m.selection {
			command = m.quotedCommand()
		}
		resume = "edit --run " + r.ID + m.repeated + command
		advice = fmt.Sprintf("\nwith --run, the command replaces that of the run, which has %s; give any standard input again", tenantCount(len(r.tenants)))
	}
	again = m.action + again + " --again" + m.repeated + m.quotedCommand()
	return m.usage("nothing was changed: run %s is unfinished, has selected some of these tenants, and may not be the same work\n"+
		"to change only the tenants that it has not handled, run: tenure data %s\n"+
		"to start again, also with the tenants that it has changed, run: tenure data %s%s", r.ID, resume, again, advice)
}

// repeatsAgain reports whether the unfinished run had the same arguments with --again. That flag
// is then no decision about it, because such a command can fail and be repeated too.
func (m *manyCall) repeatsAgain(open, next *dataRun) bool {
	if open == nil || !open.Again || open.ID == strings.TrimSpace(*m.runID) {
		return false
	}
	return open.repeats(next.runHeader) || m.relative && open.Selection == next.Selection
}

// restart returns the flags with which --again overrides an unfinished run.
func (m *manyCall) restart(open, next *dataRun) string {
	if m.repeatsAgain(open, next) || open.isEdit() && open.Selection == next.Selection {
		return " --run " + open.ID
	}
	return m.selected
}

// checkNames fails if the store lacks a tenant of --tenants. A run that changed the others would
// not match the corrected list.
func (m *manyCall) checkNames(ctx context.Context, names []string) error {
	_, err := m.eachTenant(ctx, "checking", names, func(ctx context.Context, r *tenantResult, _ func()) error {
		exists, err := m.store.Exists(ctx, r.Key)
		switch {
		case errors.Is(err, durable.ErrDamaged):
			return nil
		case err == nil && !exists:
			return m.list.noSuchTenant(r.Key)
		}
		return err
	}, nil)
	if err != nil {
		return fmt.Errorf("nothing was changed: %w", err)
	}
	return nil
}

// checkRestore refuses a new restore that may be meant to repeat an earlier one. It would make a
// new plan, and so discard the writes that followed the earlier one.
func (m *manyCall) checkRestore(ctx context.Context, next *dataRun) error {
	if next.recorded || next.Undo || next.At.IsZero() || !next.Again && !next.ChangedBefore.IsZero() {
		return nil
	}
	runs, err := m.overlapping(ctx, next.tenants)
	if err != nil {
		return err
	}
	runs = slices.DeleteFunc(runs, (*dataRun).isEdit)
	open, err := m.unfinished(ctx, runs, next.tenants)
	switch {
	case err != nil:
		return err
	case next.Again && !m.repeatsAgain(open, next):
	case open != nil && *m.dryRun:
		m.warn(fmt.Sprintf("run %s is unfinished, and has selected some of these tenants", open.ID))
	case open != nil:
		return m.refuseOverlap(open, m.restart(open, next))
	case m.relative && len(runs) > 0 && runs[0].Began.After(next.At):
		return m.usage(relativeTimeRepeated)
	}
	return nil
}

const relativeTimeRepeated = "tenants have been restored since that time, and a relative --at selects another time in each run; give the absolute time that the first run printed"

// chooseEdit returns the run that an edit continues, or a new one. Most commands must not run
// twice on a tenant, so it refuses if it cannot tell which is meant.
func (m *manyCall) chooseEdit(ctx context.Context, h runHeader) (*dataRun, error) {
	next, err := m.requestedEdit(ctx, h)
	if err != nil {
		return nil, err
	}
	runs, err := m.overlapping(ctx, next.tenants)
	if err != nil {
		return nil, err
	}
	if next.recorded {
		return next, m.checkContinuation(next, runs)
	}
	open, err := m.unfinished(ctx, runs, next.tenants)
	if err != nil {
		return nil, err
	}
	switch {
	case open == nil || next.Again && !m.repeatsAgain(open, next):
		m.warnOfRepetition(next, runs)
		return next, nil
	case open == runs[0] && m.isSameEdit(open, next):
		m.noteContinuation(open, next)
		return open, nil
	}
	return nil, m.refuseOverlap(open, m.restart(open, next))
}

// requestedEdit returns the run of --run, or a new one for the selected tenants.
func (m *manyCall) requestedEdit(ctx context.Context, h runHeader) (*dataRun, error) {
	fresh := runHeader{Began: time.Now(), Selection: h.Selection, Again: *m.again, Replaces: h.ID, Command: digest(m.command), Sources: digest(m.commandSources())}
	if !m.given("run") {
		return m.newRun(ctx, fresh)
	}
	if !h.isEdit() {
		return nil, m.usage("run %s is a restore; continue it with 'tenure data restore'", h.ID)
	}
	r, err := m.journal.load(ctx, h)
	if err != nil || !fresh.Again {
		return r, err
	}
	return newRun(fresh, r.tenants), nil
}

// isSameEdit reads standard input only if the earlier run has, because it may never end. editMany
// reports input that is missing or unreadable.
func (m *manyCall) isSameEdit(earlier, next *dataRun) bool {
	if !earlier.repeats(next.runHeader) || earlier.Sources != next.Sources {
		return false
	}
	if len(earlier.inputs) == 0 {
		return true
	}
	text, _ := m.input()
	return len(text) == 0 || slices.Equal(earlier.inputs, []string{m.inputDigest(text)})
}

func (m *manyCall) noteContinuation(open, next *dataRun) {
	m.out.note("continuing run %s, without the tenants that it has handled", open.ID)
	for name := range next.tenants {
		if !open.selects(name) {
			m.warn(fmt.Sprintf("%s was created after run %s began, and is not edited", nameCell(name), open.ID))
		}
	}
}

func (m *manyCall) warnOfRepetition(next *dataRun, runs []*dataRun) {
	i := slices.IndexFunc(runs, func(r *dataRun) bool { return r.Command == next.Command && !m.journal.isUndone(r.ID) })
	if i >= 0 {
		m.warn(fmt.Sprintf("run %s has already edited tenants with these arguments; this new run edits them again", runs[i].ID))
	}
}

// checkContinuation refuses --run if a later run has started the same work again.
func (m *manyCall) checkContinuation(r *dataRun, runs []*dataRun) error {
	for _, later := range runs {
		if r.finished || later.Number <= r.Number || !later.isEdit() || m.journal.isUndone(later.ID) {
			continue
		}
		if later.Command == digest(m.command) && slices.Equal(later.inputs, r.inputs) {
			return m.usage("nothing was changed: run %s has since edited tenants of run %s with this command; select the remaining ones with --tenants and --again", later.ID, r.ID)
		}
		m.warn(fmt.Sprintf("run %s has since edited tenants of run %s, which does not skip them", later.ID, r.ID))
	}
	return nil
}

// checkSingleEdit refuses the command of an unfinished run, which would not learn of this edit.
// Another command usually repairs the tenant for which the run has failed.
func (d *dataCall) checkSingleEdit(ctx context.Context, store *durable.Store, key string) (err error) {
	m := &manyCall{dataCall: d, store: store}
	m.journal, err = d.readJournal(ctx, store)
	if err != nil {
		return err
	}
	if _, used := m.journal.latest(func(h runHeader) bool { return h.Command == digest(d.command) }); !used {
		return nil // loading the runs takes a request for each tenant that they have changed
	}
	tenants := map[string]string{key: ""}
	runs, err := m.overlapping(ctx, tenants)
	if err != nil {
		return err
	}
	open, err := m.unfinished(ctx, runs, tenants)
	if open == nil {
		return err
	}
	if open.Command == digest(d.command) && !*d.again {
		return m.refuseOverlap(open, " "+input.ShellQuote(key))
	}
	d.warn(fmt.Sprintf("run %s is unfinished, and will not skip %s because of this edit", open.ID, nameCell(key)))
	return nil
}
