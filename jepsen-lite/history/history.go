package history

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"slices"
	"sync"
	"time"

	"example.com/tenure/internal/input"
)

// Never is the instant at which an operation without a known outcome returns,
// and at which a fault that was not healed ends.
const Never = time.Duration(math.MaxInt64)

// A History is what happened in one run.
type History struct {
	Terms  *Terms
	Events []Event // by time
	Ops    []Op    // by invocation
	Faults []Span  // by their beginning
	Torn   bool    // the last line was torn by a crash
}

// An Op is an operation: an invocation and its completion.
type Op struct {
	Invoke   *Event
	Complete *Event // nil if there is none
	Outcome  Kind   // OK, Fail or Info
	Call     time.Duration
	Return   time.Duration // Never if the outcome is unknown
}

// Answered reports when the caller knew the answer, be it only that nothing is
// known; Never if there was no completion.
func (o *Op) Answered() time.Duration {
	if o.Complete == nil {
		return Never
	}
	return o.Complete.T
}

// A Span is a fault from when it was taken to when it was healed.
type Span struct {
	Event    *Event
	From, To time.Duration // To is Never if it was not healed
}

// Ended reports whether the run came to its end.
func (h *History) Ended() bool {
	for i := len(h.Events) - 1; i >= 0; i-- {
		if h.Events[i].Kind == End {
			return true
		}
	}
	return false
}

// Last returns the instant of the last event.
func (h *History) Last() time.Duration { return h.Events[len(h.Events)-1].T }

// PhaseStart returns when a phase began, and whether it did.
func (h *History) PhaseStart(phase string) (time.Duration, bool) {
	for i := range h.Events {
		if h.Events[i].Kind == Phase && h.Events[i].F == phase {
			return h.Events[i].T, true
		}
	}
	return 0, false
}

// ByKey returns the operations of each key, by invocation.
func (h *History) ByKey() map[string][]*Op {
	keys := make(map[string][]*Op)
	for i := range h.Ops {
		o := &h.Ops[i]
		keys[o.Invoke.Key] = append(keys[o.Invoke.Key], o)
	}
	return keys
}

func (h *History) pairOperations() error {
	open := make(map[uint64]int)
	for i := range h.Events {
		e := &h.Events[i]
		switch e.Kind {
		case Invoke:
			if _, again := open[e.ID]; again {
				return &LineError{e.Line, fmt.Errorf("id %d was invoked before", e.ID)}
			}
			open[e.ID] = len(h.Ops)
			h.Ops = append(h.Ops, Op{Invoke: e, Outcome: Info, Call: e.T, Return: Never})
		case OK, Fail, Info:
			at, invoked := open[e.ID]
			if !invoked {
				return &LineError{e.Line, fmt.Errorf("completion of id %d, which was not invoked before it", e.ID)}
			}
			if err := h.Ops[at].complete(e); err != nil {
				return &LineError{e.Line, err}
			}
		}
	}
	return nil
}

func (o *Op) complete(e *Event) error {
	switch {
	case o.Complete != nil:
		return fmt.Errorf("id %d was completed before, in line %d", e.ID, o.Complete.Line)
	case e.F != "" && e.F != o.Invoke.F, e.Key != "" && e.Key != o.Invoke.Key:
		return fmt.Errorf("id %d was invoked as %s of key %q", e.ID, o.Invoke.F, o.Invoke.Key)
	}
	o.Complete, o.Outcome = e, e.Kind
	if e.Kind != Info {
		o.Return = e.T
	}
	if e.Kind == OK {
		return o.validateAnswer()
	}
	return nil
}

// validateAnswer reports an answer that lacks what a checker needs.
func (o *Op) validateAnswer() error {
	switch o.Invoke.F {
	case Acquire:
		return errors.Join(need("epoch", o.Complete.Epoch != 0), need("ttl", o.Complete.TTL > 0))
	case Renew:
		return need("ttl", o.Complete.TTL > 0)
	}
	return nil
}

func (h *History) pairFaults() error {
	open := make(map[uint64]int)
	for i := range h.Events {
		e := &h.Events[i]
		switch e.Kind {
		case Fault:
			if _, again := open[e.ID]; again {
				return &LineError{e.Line, fmt.Errorf("fault %d was already injected", e.ID)}
			}
			open[e.ID] = len(h.Faults)
			h.Faults = append(h.Faults, Span{e, e.T, Never})
		case Heal:
			at, taken := open[e.ID]
			if !taken || h.Faults[at].To != Never {
				return &LineError{e.Line, fmt.Errorf("heal of fault %d, which is not active", e.ID)}
			}
			h.Faults[at].To = e.T
		}
	}
	return nil
}

// MaxLine is the longest line that [Parse] takes, in bytes.
const MaxLine = 16 << 20

// A LineError says which line of a history can't be used, and why.
type LineError struct {
	Line int // from 1
	Err  error
}

// Error names the line.
func (e *LineError) Error() string { return fmt.Sprintf("history line %d: %v", e.Line, e.Err) }

// Unwrap returns what is wrong with the line.
func (e *LineError) Unwrap() error { return e.Err }

// ReadFile reads the history in a file.
func ReadFile(path string) (*History, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("read history: %w", err)
	}
	defer f.Close()
	h, err := Parse(f)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return h, nil
}

// Parse reads a history. A last line that was torn by a crash is left out and
// sets Torn. Every other flaw is a [*LineError]. Parse accepts blank lines, a byte
// order mark and gzip compression.
func Parse(r io.Reader) (*History, error) {
	r, err := input.Reader(r)
	if err != nil {
		return nil, &LineError{1, err}
	}
	h := &History{}
	var events []*Event // a growing slice of values would allocate five times their size
	br := bufio.NewReaderSize(r, 64<<10)
	for line := 1; ; line++ {
		raw, err := readLine(br)
		last := errors.Is(err, io.EOF)
		switch {
		case last && len(raw) == 0:
			return h, h.finish(events)
		case err != nil && !last:
			return nil, &LineError{line, err}
		case len(bytes.TrimSpace(raw)) == 0:
			continue
		}
		e, err := decode(raw)
		switch {
		case err != nil && last:
			h.Torn = true
			return h, h.finish(events)
		case err != nil:
			return nil, &LineError{line, err}
		}
		e.Line = line
		events = append(events, e)
	}
}

// readLine returns the next line without its end, and io.EOF with a last line
// that has none.
func readLine(br *bufio.Reader) ([]byte, error) {
	var line []byte
	for {
		part, err := br.ReadSlice('\n')
		line = append(line, part...)
		switch {
		case len(line) > MaxLine:
			return nil, fmt.Errorf("longer than %d bytes", MaxLine)
		case errors.Is(err, bufio.ErrBufferFull):
			continue
		case err == nil:
			return line[:len(line)-1], nil
		}
		return line, err
	}
}

func decode(raw []byte) (*Event, error) {
	e := new(Event)
	d := json.NewDecoder(bytes.NewReader(raw))
	d.DisallowUnknownFields()
	if err := d.Decode(e); err != nil {
		return e, err
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return e, errors.New("more than one object in the line")
	}
	return e, e.validate()
}

// finish sorts by time, since several processes write to one history, and
// pairs what belongs together.
func (h *History) finish(events []*Event) error {
	h.Events = make([]Event, len(events))
	for i, e := range events {
		h.Events[i] = *e
	}
	if len(h.Events) == 0 || h.Events[0].Kind != Run {
		return &LineError{1, fmt.Errorf("a history starts with a %q event", Run)}
	}
	h.Terms = h.Events[0].Terms
	for i, e := range h.Events[1:] {
		if e.Kind == Run {
			return &LineError{h.Events[i+1].Line, errors.New("a second run in one history")}
		}
	}
	byTime := func(a, b Event) int { return cmp.Compare(a.T, b.T) }
	if !slices.IsSortedFunc(h.Events, byTime) {
		slices.SortStableFunc(h.Events, byTime)
	}
	if err := h.pairOperations(); err != nil {
		return err
	}
	return h.pairFaults()
}

// Progress is how far a run is, as its events say.
type Progress struct {
	Elapsed    time.Duration // of the run's time
	Operations int
	Changes    int // of a key's epoch, as far as answers tell
	Faults     int
}

// tellEvery is how much of the run's time lies between two tellings of progress.
const tellEvery = 10 * time.Second

// A Writer appends events to a file. It can be used concurrently.
type Writer struct {
	// Tell, unless nil, is told how far the run is, every ten seconds of its time and at
	// its end. It must be set before the first event, and must not write to the history.
	Tell func(Progress)

	mu     sync.Mutex
	file   *os.File
	is     Progress
	lines  int
	told   time.Duration     // when progress was told last
	epochs map[string]uint64 // the highest that answers told, by key
	err    error             // the first one; nothing is written after it
}

// Create makes a history file, which must not exist yet.
func Create(path string) (*Writer, error) {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE|os.O_EXCL, 0o644)
	if err != nil {
		return nil, fmt.Errorf("create history: %w", err)
	}
	return &Writer{file: f, epochs: make(map[string]uint64)}, nil
}

// Write appends one event, in one write to the file, before it returns. An
// event that lacks what its kind must say is refused, and so is everything
// after a failed write: a history with a hole proves nothing.
func (w *Writer) Write(e Event) error {
	if err := e.validate(); err != nil {
		return fmt.Errorf("write history: %w", err)
	}
	b, err := json.Marshal(e)
	if err != nil {
		return fmt.Errorf("write history: %w", err)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err != nil {
		return w.err
	}
	if _, err := w.file.Write(append(b, '\n')); err != nil {
		w.err = fmt.Errorf("write history %s: %w", w.file.Name(), err)
		return w.err
	}
	w.count(&e)
	return nil
}

func (w *Writer) count(e *Event) {
	w.lines++
	w.is.Elapsed = max(w.is.Elapsed, e.T)
	switch {
	case e.Kind == Invoke, e.Kind == Work:
		w.is.Operations++
	case e.Kind == Fault && e.F != Stall:
		w.is.Faults++
	case e.Kind == OK && e.Epoch > w.epochs[e.Key]:
		w.epochs[e.Key] = e.Epoch
		w.is.Changes++
	}
	if w.Tell != nil && (w.is.Elapsed-w.told >= tellEvery || e.Kind == End) {
		w.told = w.is.Elapsed
		w.Tell(w.is)
	}
}

// Progress returns how far the run is.
func (w *Writer) Progress() Progress {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.is
}

// Close closes the file and returns the first error of the writer.
func (w *Writer) Close() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := w.file.Close(); err != nil && w.err == nil {
		w.err = fmt.Errorf("close history: %w", err)
	}
	return w.err
}
