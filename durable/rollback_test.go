package durable_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/durable/internal/scenario"
)

// A rewindable is a backend that can return to an earlier state.
// A head's content is its version, so that a rollback brings the version back too.
type rewindable struct{ durable.Backend }

func (r *rewindable) Head(ctx context.Context, id string) ([]byte, string, error) {
	data, _, err := r.Backend.Head(ctx, id)
	return data, string(data), err
}

func (r *rewindable) Swap(ctx context.Context, id, old string, data []byte) (string, error) {
	current, version, err := r.Backend.Head(ctx, id)
	if err != nil && !errors.Is(err, durable.ErrAbsent) {
		return "", err
	}
	if string(current) != old {
		return "", durable.ErrConflict
	}
	return string(data), errorOf(r.Backend.Swap(ctx, id, version, data))
}

// save returns a function that rolls the backend back to its present state.
func (r *rewindable) save(t *testing.T) (rollBack func()) {
	saved := memory()
	for id, err := range r.IDs(t.Context()) {
		must(t, err)
		head, _, err := r.Head(t.Context(), id)
		must(t, err)
		must(t, errorOf(saved.Swap(t.Context(), id, "", head)))
		for name, err := range r.List(t.Context(), id) {
			must(t, err)
			data, err := r.Get(t.Context(), id, name)
			must(t, errors.Join(err, saved.Put(t.Context(), id, name, data)))
		}
	}
	return func() { r.Backend = saved }
}

func wantRollbackReported(t *testing.T, s *durable.Store, want bool) {
	t.Helper()
	var metrics strings.Builder
	must(t, s.WriteMetrics(&metrics))
	err := s.Check(t.Context())
	if (err != nil && strings.Contains(err.Error(), "gone back in time")) != want || want && strings.Contains(metrics.String(), "rollbacks_total 0") {
		t.Errorf("Check returned %v; a rollback is expected: %v", err, want)
	}
}

// The older log is whole. An operator who followed the advice for a gap would discard
// whatever the next owners have written.
func TestRollbackDuringAnOpenIsNotAGap(t *testing.T) {
	b := &rewindable{memory()}
	new(mirror).tenure(t, b, 1, "a", nil)
	rollBack := b.save(t)
	new(mirror).tenure(t, b, 2, "b", nil)
	new(mirror).tenure(t, b, 3, "", nil)
	_, err := tryOpen(t, scenario.Intercepted{Backend: b, Around: func(method string, call func() error) error {
		if method == "Swap" {
			defer rollBack()
		}
		return call()
	}}, 4, new(mirror).options())
	if !errors.Is(err, durable.ErrDamaged) || !strings.Contains(err.Error(), "rolled back") || strings.Contains(err.Error(), "--up-to") || strings.Contains(err.Error(), "backup") {
		t.Errorf("Open returned %v, want the report of a rollback", err)
	}
	next := new(mirror)
	next.tenure(t, b, 5, "", nil)
	if !slices.Equal(next.records, []string{"a"}) {
		t.Errorf("the next owner has %q, want the record from before the rollback", next.records)
	}
}

// The store returns from each call of a checkpoint to each earlier one. No check can cover
// the deletion itself.
func TestRollbackDuringACheckpoint(t *testing.T) {
	for to, tried := 0, true; tried; to++ {
		tried = false
		for from, rolledBack := to+1, true; rolledBack; from++ {
			synctest.Test(t, func(t *testing.T) {
				b, calls, armed := &rewindable{memory()}, -1, false
				var rollBack func()
				new(mirror).tenure(t, b, 1, "a =a b", nil)
				rolledBack = false
				log := new(mirror).tenure(t, scenario.Intercepted{Backend: b, Around: func(method string, call func() error) error {
					if !armed {
						return call()
					}
					if calls++; calls == to {
						rollBack = b.save(t)
					} else if calls == from && method != "Delete" {
						rollBack()
						rolledBack, tried = true, true
					}
					return call()
				}}, 3, "c", nil)
				armed = true
				if err := log.Checkpoint(t.Context(), 3, strings.NewReader("a b c")); err != nil && strings.Contains(err.Error(), "backup") {
					t.Errorf("the log is whole after a rollback from call %d to call %d, but: %v", from, to, err)
				}
				cold := new(mirror)
				cold.tenure(t, b, 4, "", nil)
				if strings.Join(cold.records, " ") != "a b c" {
					t.Errorf("after a rollback from call %d to call %d: %q", from, to, cold.records)
				}
			})
		}
		if !tried && to < 3 {
			t.Fatalf("a checkpoint made only %d calls", to)
		}
	}
}

// Open deletes an old snapshot that a checkpoint left behind, unless the store has returned to it.
func TestCleanupAfterARollback(t *testing.T) {
	b := &rewindable{memory()}
	log := new(mirror).tenure(t, scenario.Intercepted{Backend: b, Around: func(method string, call func() error) error {
		if method == "Delete" {
			return context.Canceled
		}
		return call()
	}}, 1, "a =a b", nil)
	rollBack := b.save(t)
	must(t, log.Checkpoint(t.Context(), 2, strings.NewReader("a b")))
	options := new(mirror).options()
	options.Restore = func(r io.Reader) error {
		defer rollBack()
		return errorOf(io.ReadAll(r))
	}
	wantError(t, errorOf(tryOpen(t, b, 2, options)), durable.ErrSealed)
	cold := new(mirror)
	cold.tenure(t, b, 3, "", nil)
	if strings.Join(cold.records, " ") != "a b" {
		t.Errorf("read %q", cold.records)
	}
}

func TestCheckpointNoticesAnOlderSnapshot(t *testing.T) {
	b := &rewindable{memory()}
	s := durable.New(b)
	log, err := s.Open(t.Context(), "k", scenario.Lease(t, 1), new(mirror).options())
	must(t, err)
	add(t, log, "a")
	rollBack := b.save(t)
	must(t, log.Checkpoint(t.Context(), 1, strings.NewReader("a")))
	add(t, log, "b", "c", "d")
	rollBack()
	if err := log.Checkpoint(t.Context(), 2, strings.NewReader("a b")); err == nil || !strings.Contains(err.Error(), "rolled back") {
		t.Errorf("Checkpoint returned %v, want the report of a rollback", err)
	}
	wantRollbackReported(t, s, true)
	wantRecords(t, b, 2, "a")
}

func TestOwnerNoticesAnOlderSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := &rewindable{memory()}
		s := durable.New(b)
		log, err := s.Open(t.Context(), "k", scenario.Lease(t, 1), new(mirror).options())
		must(t, err)
		add(t, log, "a", "b")
		rollBack := b.save(t)
		add(t, log, "c")
		must(t, log.Checkpoint(t.Context(), 3, strings.NewReader("a b c")))
		wantRollbackReported(t, s, false)
		rollBack()
		wantError(t, errorOf(log.Append(t.Context(), []byte("d"))), durable.ErrBroken)
		wantRollbackReported(t, s, true)

		// The failed append has left a gap, and the error names the remedy.
		_, err = tryOpen(t, b, 2, new(mirror).options())
		wantError(t, err, durable.ErrDamaged)
		if !strings.Contains(err.Error(), "--up-to 2'") {
			t.Fatal(err)
		}
		must(t, errorOf(s.Restore(t.Context(), "k", scenario.Lease(t, 3), s, 2)))
		wantRecords(t, b, 4, "a", "b")
		time.Sleep(10 * time.Minute)
		wantRollbackReported(t, s, false)
	})
}

func TestStateAheadOfTheStore(t *testing.T) {
	for name, later := range map[string]func(*durable.Log){
		"a record":   func(log *durable.Log) { add(t, log, "c") },
		"a snapshot": func(log *durable.Log) { must(t, log.Extend(t.Context(), 1, strings.NewReader("a "))) },
	} {
		b, kept := &rewindable{memory()}, new(mirror)
		log := kept.tenure(t, b, 1, "= a b", nil)
		rollBack := b.save(t)
		later(log)
		kept.position = log.Position()
		rollBack()
		s := durable.New(b)
		must(t, errorOf(s.Open(t.Context(), "k", scenario.Lease(t, 2), kept.options())))
		if got := strings.Join(kept.read, " "); got != "reset a b" {
			t.Errorf("after losing %s, Open read %q", name, got)
		}
		wantRollbackReported(t, s, true)
	}
}

func TestResumableReportsOnlyRollbacks(t *testing.T) {
	b, kept := &rewindable{memory()}, new(mirror)
	s := durable.New(b)
	kept.tenure(t, b, 1, "a", nil)
	rollBack := b.save(t)
	kept.tenure(t, b, 2, "b", nil)
	must(t, s.Erase(t.Context(), "k", scenario.Lease(t, 3)))
	for _, rolledBack := range []bool{false, true} {
		if ok, err := s.Resumable(t.Context(), "k", kept.position); ok || err != nil {
			t.Errorf("Resumable returned %v, %v", ok, err)
		}
		wantRollbackReported(t, s, rolledBack)
		rollBack()
	}
}

// Each replay is interrupted a few bytes later than the one before.
func TestReplayResumesWithinASnapshot(t *testing.T) {
	b := memory()
	log := new(mirror).tenure(t, b, 1, "a =a b,c +b,c d +d", nil)
	var state []byte
	options := new(mirror).options()
	options.Reset = func() error { state = nil; return nil }
	options.Progress = func(p durable.Position) { options.Resume = p }
	options.Restore = func(r io.Reader) error {
		next, err := io.ReadAll(io.LimitReader(r, 3))
		state = append(state, next...)
		if len(next) == 3 {
			return context.Canceled
		}
		return err
	}
	for range 2 {
		wantError(t, errorOf(durable.New(b).Replay(t.Context(), "k", options)), context.Canceled)
	}
	interrupted := options.Resume
	if p, err := durable.New(b).Replay(t.Context(), "k", options); err != nil || string(state) != "a b c d " || p != log.Position() || p != options.Resume {
		t.Errorf("got %q at %v, %v", state, p, err)
	}
	must(t, log.Checkpoint(t.Context(), 3, strings.NewReader("x")))
	must(t, log.Extend(t.Context(), 3, strings.NewReader("y"))) // so that it has the interrupted part's number too
	options.Resume = interrupted
	if _, err := durable.New(b).Replay(t.Context(), "k", options); err != nil || string(state) != "xy" {
		t.Errorf("after a new snapshot: got %q, %v", state, err)
	}
}

func TestSnapshotEnd(t *testing.T) {
	log := new(mirror).tenure(t, memory(), 1, "a", nil)
	if end, err := log.SnapshotEnd(t.Context(), 5); err != nil || len(end) > 0 {
		t.Errorf("without a snapshot: got %q, %v", end, err)
	}
	snapshot := slices.Concat(make([]byte, durable.MaxRecordBytes-3), []byte("abcde")) // two parts
	must(t, log.Checkpoint(t.Context(), 1, bytes.NewReader(snapshot)))
	for _, n := range []int{1, 2, 5, len(snapshot) + 1} {
		if end, err := log.SnapshotEnd(t.Context(), n); err != nil || !bytes.Equal(end, snapshot[max(0, len(snapshot)-n):]) {
			t.Errorf("the last %d bytes: got %.10q, %v", n, end, err)
		}
	}
}

func TestLostKeyIsReported(t *testing.T) {
	for name, read := range map[string]func(*durable.Store, durable.Options){
		"Open": func(s *durable.Store, o durable.Options) {
			must(t, errorOf(s.Open(t.Context(), "k", scenario.Lease(t, 3), o)))
		},
		"Replay": func(s *durable.Store, o durable.Options) {
			wantError(t, errorOf(s.Replay(t.Context(), "k", o)), durable.ErrNotFound)
		},
	} {
		for _, erased := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ",erased=", erased), func(t *testing.T) {
				b, kept := &rewindable{memory()}, new(mirror)
				s := durable.New(b)
				write(t, s, "another", scenario.Lease(t, 1))
				rollBack := b.save(t)
				kept.tenure(t, b, 1, "a", nil)
				if erased {
					must(t, s.Erase(t.Context(), "k", scenario.Lease(t, 2)))
				} else {
					rollBack()
				}
				read(s, kept.options())
				wantRollbackReported(t, s, !erased)
			})
		}
	}
}

func TestResumedStateRepairsAGap(t *testing.T) {
	b, kept := &rewindable{memory()}, new(mirror)
	log := kept.tenure(t, b, 1, "a", nil)
	rollBack := b.save(t)
	add(t, log, "b")
	rollBack()
	add(t, log, "c")
	kept.position = log.Position()
	s := durable.New(b)
	log, err := s.Open(t.Context(), "k", scenario.Lease(t, 2), kept.options())
	must(t, err)
	if !log.HasGap() {
		t.Error("Open missed the gap")
	}
	wantRollbackReported(t, s, true)
	must(t, log.Checkpoint(t.Context(), 3, strings.NewReader("a b c")))
	if log.HasGap() {
		t.Error("the gap remains after a checkpoint")
	}
	wantRecords(t, b, 3, "a", "b", "c")
}
