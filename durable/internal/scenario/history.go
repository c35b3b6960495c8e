// Package scenario runs competing owners of one key and checks what they observed.
// The conformance suite and the power-loss tests share it.
package scenario

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"testing"

	"example.com/tenure/durable"
)

// State is a list of records, each without white space.
type State []string

// Options returns options that create a log and keep s up to date.
func (s *State) Options() durable.Options {
	return durable.Options{
		Create: true,
		Apply: func(seq uint64, record []byte) error {
			if *s = append(*s, string(record)); seq != uint64(len(*s)) {
				return fmt.Errorf("%w: record %d arrived at position %d", durable.ErrDamaged, seq, len(*s))
			}
			return nil
		},
		Restore: func(r io.Reader) error {
			data, err := io.ReadAll(r)
			*s = strings.Fields(string(data))
			return err
		},
	}
}

// Snapshot returns a copy of the state in the form that Restore reads.
func (s State) Snapshot() io.Reader { return strings.NewReader(strings.Join(s, " ")) }

// A History records what the owners of one key did. Its methods can be called
// concurrently.
type History struct {
	t   testing.TB
	key string

	mu        sync.Mutex
	writer    map[string]uint64 // the epoch that appended each record
	opened    map[uint64]State  // what each successful Open replayed
	confirmed map[uint64]State  // what each epoch replayed or acknowledged
	erased    map[uint64]bool   // each attempted Erase, and whether it succeeded
}

// New starts a history on a new key.
func New(t testing.TB) *History {
	return &History{
		t: t, key: rand.Text(),
		writer: map[string]uint64{}, opened: map[uint64]State{}, confirmed: map[uint64]State{}, erased: map[uint64]bool{},
	}
}

// Run plays one owner and returns its errors. Each letter of the script is a step:
//
//	o  open; the script stops if this fails
//	a  append a record
//	c  checkpoint all records but the last, and append during the upload
//	e  erase
//	s  sweep
func (h *History) Run(backend durable.Backend, epoch uint64, script string) (err error) {
	ctx, store, lease := h.t.Context(), durable.New(backend), Lease(h.t, epoch)
	defer func() {
		if errors.Is(err, durable.ErrDamaged) {
			h.t.Errorf("epoch %d: %v", epoch, err)
		}
	}()
	var state State
	var log *durable.Log
	appendOne := func() {
		record := fmt.Sprintf("%d:%.6s", epoch, rand.Text())
		h.update(func() { h.writer[record] = epoch })
		seq, appendErr := log.Append(ctx, []byte(record))
		if appendErr == nil {
			h.update(func() { h.confirmed[epoch] = append(slices.Clone(state[:seq-1]), record) })
		}
		err = errors.Join(err, appendErr)
	}
	for _, step := range script {
		var stepErr error
		switch step {
		case 'o':
			if log, stepErr = store.Open(ctx, h.key, lease, state.Options()); stepErr != nil {
				return errors.Join(err, stepErr)
			}
			h.update(func() { h.opened[epoch], h.confirmed[epoch] = state, state })
		case 'a':
			appendOne()
		case 'c':
			seq := max(len(state)-1, 0)
			stepErr = log.Checkpoint(ctx, uint64(seq), io.MultiReader(state[:seq].Snapshot(), onRead(appendOne)))
		case 'e':
			stepErr = store.Erase(ctx, h.key, lease)
			h.update(func() { h.erased[epoch] = stepErr == nil })
		case 's':
			stepErr = durable.New(onlyKey{backend, h.key}).Sweep(ctx)
		}
		err = errors.Join(err, stepErr)
	}
	return err
}

// onRead is an empty reader that calls a function.
type onRead func()

func (f onRead) Read([]byte) (int, error) {
	f()
	return 0, io.EOF
}

func (h *History) update(f func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	f()
}

// Verify runs a last owner after all others have finished. It checks that no owner
// missed a confirmed record or saw an erased one, and that erasing leaves no object.
func (h *History) Verify(backend durable.Backend) {
	h.t.Helper()
	Must(h.t, h.Run(backend, 1000, "soae"))
	if left := Objects(h.t, backend, h.key); len(left) > 0 {
		h.t.Errorf("objects remain after Erase: %v", left)
	}
	for reader, got := range h.opened {
		emptiedAt := uint64(0) // the last attempt to erase that explains what the reader got
		for epoch, succeeded := range h.erased {
			switch {
			case epoch >= reader:
			case len(got) == 0 || h.writer[got[0]] > epoch:
				emptiedAt = max(emptiedAt, epoch)
			case succeeded:
				h.t.Errorf("epoch %d read %v after epoch %d erased the key", reader, got, epoch)
			}
		}
		for epoch, want := range h.confirmed {
			if emptiedAt < epoch && epoch < reader && !slices.Equal(got[:min(len(got), len(want))], want) {
				h.t.Errorf("epoch %d read %v after epoch %d confirmed %v", reader, got, epoch, want)
			}
		}
	}
}
