package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"example.com/tenure"
	"example.com/tenure/durable"
	"example.com/tenure/holder"
)

// A manyCall is one call of a command that changes many tenants, as part of a run.
type manyCall struct {
	*dataCall
	store   *durable.Store
	id      durable.Identity
	list    tenantList
	fleet   storeFleet    // zero in a dry run
	lock    *holder.Lease // excludes other calls with the same selection; nil in a dry run
	journal *runJournal
	run     *dataRun
	input   func() ([]byte, error) // of an edit; reads standard input once

	selection string // of this call

	mu      sync.Mutex
	changed []string // the tenants to wake
}

// outcomeDeleted is that of a tenant that has been deleted since the run listed it.
const outcomeDeleted = "deleted_later"

// withRun calls f with the lock and the journal. header describes the new run that the flags
// ask for, unless --run names one.
func (d *dataCall) withRun(ctx context.Context, f func(m *manyCall, header runHeader) error) (err error) {
	m := &manyCall{dataCall: d}
	header := runHeader{Began: time.Now(), Selection: selectAll}
	if d.given("tenants") {
		if m.list, err = d.readTenants(*d.tenants); err != nil {
			return d.refuse("--tenants", err)
		}
		header.Selection = digest(m.list.bookmarks)
	}
	if m.store, m.id, err = d.openUsed(ctx, *d.store); err != nil {
		return err
	}
	if m.id.Retention <= 0 {
		return errors.New("the store keeps no history, because it has no retention; see 'tenure data retention'")
	}
	if d.given("run") {
		if m.journal, err = d.readJournal(ctx, m.store); err != nil {
			return err
		}
		if header, err = m.journal.find(strings.TrimSpace(*d.runID)); err != nil {
			return err
		}
	}
	if !*d.dryRun {
		if m.fleet, err = d.reachFleet(ctx, m.store, m.id); err != nil {
			return err
		}
		defer m.fleet.conn.Close()
		h, err := holder.New(holder.Config{Store: m.fleet.conn, Replica: "tenure-data", TTL: repairTTL})
		if err != nil {
			return err
		}
		defer m.fleet.closeHolder(ctx, h)
		if m.lock, err = m.acquireLock(ctx, h, header.Selection); err != nil {
			return err
		}
	}
	// Only now does the journal have everything that an earlier holder of the lock may still change.
	if m.journal, err = d.readJournal(ctx, m.store); err != nil {
		return err
	}
	m.selection = header.Selection
	return f(m, header)
}

// acquireLock waits for the lease of a killed command to expire, but not for a running command.
func (m *manyCall) acquireLock(ctx context.Context, h *holder.Holder, selection string) (*holder.Lease, error) {
	for patience := time.Now().Add(2 * repairTTL); ; {
		acquiring, cancel := context.WithTimeout(ctx, m.fleet.timeout)
		lock, err := h.Acquire(acquiring, string(m.fleet.name)+"/repair/"+selection, holder.OneOff, holder.Presence)
		cancel()
		if !errors.Is(err, tenure.ErrHeld) {
			return lock, err
		} else if time.Now().After(patience) {
			return nil, fmt.Errorf("another command is restoring or editing these tenants; wait for it, or interrupt it: %w", err)
		}
		time.Sleep(tenure.MinTTL)
	}
}

// newRun returns a run for the tenants that the flags select.
func (m *manyCall) newRun(ctx context.Context, h runHeader) (*dataRun, error) {
	if !*m.all {
		return newRun(h, m.list.bookmarks), m.checkNames(ctx, slices.Sorted(maps.Keys(m.list.bookmarks)))
	}
	names, err := m.tenantNames(ctx, m.store)
	r := newRun(h, make(map[string]string))
	for _, name := range names {
		r.tenants[name] = ""
	}
	return r, err
}

// start records a new run, and prints the command that continues it, because the process may be killed.
func (m *manyCall) start(ctx context.Context, action, suffix string) error {
	if *m.dryRun {
		return nil
	}
	if !m.run.recorded {
		if err := m.journal.begin(ctx, m.run); err != nil {
			return err
		}
	}
	m.out.note("after an interruption or a failure, run: tenure data %s --run %s%s%s", action, m.run.ID, m.repeated, suffix)
	if m.fleet.stopped {
		m.out.note(stoppedNote)
	}
	return nil
}

func (m *manyCall) names() []string { return slices.Sorted(maps.Keys(m.run.tenants)) }

// A tenantWrite changes a sealed tenant. It must first call announce with the number of the new
// state's last record. sealed is nil if the tenant's head is damaged.
type tenantWrite func(lease *holder.Lease, sealed *durable.Sealed, announce func(seq uint64) error) error

// changeOnce calls write unless the run has already changed the tenant. It then returns that change.
func (m *manyCall) changeOnce(ctx context.Context, r *tenantResult, idle func(), write tenantWrite) (earlier *change, err error) {
	if earlier, err = m.run.applied(ctx, m.store, r.Key); earlier != nil || err != nil {
		return earlier, err
	}
	if undo, undone := m.journal.undoOf(m.run.ID); undone && m.run.recorded {
		return nil, fmt.Errorf("run %s has undone this run; to start over, repeat the original command", undo.ID)
	}
	if *m.dryRun {
		return nil, write(nil, nil, nil)
	}
	err = m.withSeal(ctx, r.Key, idle, func(lease *holder.Lease, sealed *durable.Sealed) (err error) {
		// The swap of a paused or killed command could still arrive until the seal.
		if earlier, err = m.run.applied(ctx, m.store, r.Key); earlier != nil || err != nil {
			return err
		}
		return write(lease, sealed, func(seq uint64) error { return m.announce(ctx, r, lease, seq) })
	})
	return earlier, err
}

// withSeal takes a tenant over and seals it for f, unless its head is damaged.
func (m *manyCall) withSeal(ctx context.Context, key string, idle func(), f func(*holder.Lease, *durable.Sealed) error) error {
	return m.fleet.takeover(key).run(ctx, func(lease *holder.Lease) error {
		defer idle() // the takeover still waits for the former owner's gate
		sealed, err := m.store.Seal(ctx, key, lease)
		if err == nil {
			defer m.closeSealed(ctx, sealed)
		} else if !errors.Is(err, durable.ErrDamaged) {
			return err
		}
		return f(lease, sealed)
	})
}

// announce records a change and a wake, so that a kill at any later moment loses neither.
func (m *manyCall) announce(ctx context.Context, r *tenantResult, lease *holder.Lease, seq uint64) error {
	current, err := newestPoint(ctx, m.store, r.Key)
	if err != nil {
		return err
	}
	c := change{Key: r.Key, Before: current.Bookmark, After: fmt.Sprintf("%d-%d", lease.Epoch(), seq)}
	if err := m.journal.record(ctx, m.run, runPart{Change: &c}); err != nil {
		return err
	}
	// As a writer checks the seal after its write: the lock's next holder now finds the record.
	if err := m.confirmLock(ctx); err != nil {
		return fmt.Errorf("another command may have taken over: %w", err)
	}
	r.Undo = c.Before
	return m.fleet.wakeLater(ctx, r.Key, lease)
}

// confirmLock waits for a renewal if the lock's gate has closed. A lease resumes only if nobody
// else has held it.
func (m *manyCall) confirmLock(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, m.fleet.timeout)
	defer cancel()
	for {
		err := m.lock.AssertHeld()
		if err == nil {
			return nil
		}
		select {
		case <-time.After(tenure.MinTTL):
		case <-m.lock.Done():
			return err
		case <-ctx.Done():
			return err
		}
	}
}

// newestPoint returns a tenant's last whole state.
func newestPoint(ctx context.Context, store *durable.Store, key string) (durable.Point, error) {
	for p, err := range store.History(ctx, key) {
		return p, err
	}
	return durable.Point{}, fmt.Errorf("%w: its history has no whole state", durable.ErrDamaged)
}

// eachChange runs a job for each tenant, and then wakes those that the run has changed.
func (m *manyCall) eachChange(ctx context.Context, label string, names []string, job tenantJob) (outcomes, error) {
	counts, err := m.eachTenant(ctx, label, names, func(ctx context.Context, r *tenantResult, idle func()) error {
		err := job(ctx, r, idle)
		r.Run = m.run.ID
		if err != nil {
			r.Undo = ""
		} else if slices.Contains([]string{outcomeRestored, outcomeEarlier, outcomeEdited, outcomeEditedEarlier}, r.Outcome) {
			m.mu.Lock()
			defer m.mu.Unlock()
			m.changed = append(m.changed, r.Key)
		}
		return err
	}, m.printChange)
	if *m.dryRun || ctx.Err() != nil {
		return counts, err
	}
	if wakeErr := m.fleet.wakeRestored(ctx, m.changed...); wakeErr != nil {
		err = cmp.Or(err, fmt.Errorf("the tenants are changed, but their alarms can be late by %v: %w", wakeDelay, wakeErr))
	}
	return counts, err
}

// printChange keeps standard output a valid file for --tenants, except in a dry run.
func (m *manyCall) printChange(r tenantResult) (err error) {
	switch {
	case r.Outcome == outcomePlanned:
		err = m.did(r, "%s", describePlan(r))
	case r.Outcome == outcomeNewer && !m.run.Undo:
		m.out.note("%s was created after that time, and is left as it is", nameCell(r.Key))
	case r.Outcome == outcomeDeleted:
		m.out.note("%s %v", nameCell(r.Key), errDeleted)
	case r.Undo != "" && !*m.dryRun:
		_, err = fmt.Fprintln(m.stdout, nameCell(r.Key), r.Undo) // masking could change the name
	}
	return err
}

var errDeleted = errors.New("has been deleted since, and a restore cannot bring it back; see 'tenure data undelete'")

func (m *manyCall) noteUndo() {
	m.out.note("to undo this, run: tenure data restore --run %s --undo%s", m.run.ID, m.repeated)
}
