package cli

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/internal/journal"
)

// A runHeader says what a run does. A run is one restore, undo or edit of many tenants, over
// all the commands that continue it. docs/design/recovery.md describes what it records.
type runHeader struct {
	ID        string    `json:"-"`
	Number    int       `json:"number"` // orders the runs without a clock
	Began     time.Time `json:"began"`
	Selection string    `json:"selection"` // selectAll, or a digest of the file of --tenants

	At            time.Time `json:"at,omitzero"`
	ChangedBefore time.Time `json:"changed_before,omitzero"` // as given
	KeepAfter     time.Time `json:"keep_after,omitzero"`     // a tenant that first changed later is kept
	OrEarliest    bool      `json:"or_earliest,omitempty"`
	Again         bool      `json:"again,omitempty"`

	Undo   bool   `json:"undo,omitempty"`
	Undoes string `json:"undoes,omitempty"` // empty if the restore has no record
	Whole  bool   `json:"whole,omitempty"`  // also undo what that run reported as restored earlier

	Command  string `json:"command,omitempty"`  // a digest of an edit's command
	Sources  string `json:"sources,omitempty"`  // a digest of the files and variables that it names
	Replaces string `json:"replaces,omitempty"` // the run of --run with --again
}

const selectAll = "all"

// A runPart is an entry of the journal other than the header.
type runPart struct {
	Tenants  map[string]string `json:"tenants,omitempty"` // each with its bookmark from --tenants, if any
	Plan     []tenantResult    `json:"plan,omitempty"`
	Change   *change           `json:"change,omitempty"`
	Input    string            `json:"input,omitempty"` // a digest of an edit's standard input
	Finished bool              `json:"finished,omitempty"`
}

// tenantsPerPart keeps a part below the journal's limit, even if every byte of each name is escaped.
const tenantsPerPart = 1000

// A change is recorded before it is made. It has taken effect if After is in the tenant's history.
type change struct {
	Key    string `json:"key"`
	Before string `json:"before"`
	After  string `json:"after"`
}

// A dataRun is a run with what it had recorded when this process read it.
type dataRun struct {
	runHeader
	tenants  map[string]string
	plan     map[string]tenantResult
	changes  map[string][]change
	inputs   []string
	finished bool
	recorded bool // the journal has its header
}

func newRun(h runHeader, tenants map[string]string) *dataRun {
	return &dataRun{runHeader: h, tenants: tenants, plan: make(map[string]tenantResult), changes: make(map[string][]change)}
}

func (r *dataRun) add(p runPart) {
	maps.Copy(r.tenants, p.Tenants)
	for _, decision := range p.Plan {
		r.plan[decision.Key] = decision
	}
	if c := p.Change; c != nil {
		r.changes[c.Key] = append(r.changes[c.Key], *c)
	}
	if p.Input != "" {
		r.inputs = append(r.inputs, p.Input)
	}
	r.finished = r.finished || p.Finished
}

// digest returns a short text that identifies a value.
func digest[T map[string]string | []string](value T) string {
	text, _ := json.Marshal(value) // cannot fail for these types
	return fmt.Sprintf("%.12x", sha256.Sum256(text))
}

// A runJournal is a store's journal, as of one listing.
type runJournal struct {
	journal.Journal
	headers []runHeader // oldest first
	parts   map[string][]journal.Entry
}

func (d *dataCall) readJournal(ctx context.Context, store *durable.Store) (*runJournal, error) {
	j := &runJournal{Journal: journal.Of(store), parts: make(map[string][]journal.Entry)}
	entries, err := j.List(ctx)
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		if !e.Header {
			j.parts[e.Run] = append(j.parts[e.Run], e)
			continue
		}
		h, err := readEntry[runHeader](ctx, j, e)
		if errors.Is(err, durable.ErrDamaged) { // it must not prevent other repairs
			d.warn(fmt.Sprintf("ignoring run %s, whose record is damaged", e.Run))
			continue
		} else if err != nil {
			return nil, err
		}
		h.ID = e.Run
		j.headers = append(j.headers, h)
	}
	slices.SortFunc(j.headers, func(a, b runHeader) int { return cmp.Compare(a.Number, b.Number) })
	return j, nil
}

func readEntry[T runHeader | runPart](ctx context.Context, j *runJournal, e journal.Entry) (value T, err error) {
	data, err := j.Read(ctx, e)
	if err == nil {
		err = json.Unmarshal(data, &value)
	}
	if err != nil {
		return value, fmt.Errorf("read the record of run %s: %w", e.Run, err)
	}
	return value, nil
}

func appendEntry[T runHeader | runPart](ctx context.Context, j *runJournal, run string, header bool, value T) error {
	data, err := json.Marshal(value)
	if err != nil {
		return err
	}
	return j.Append(ctx, run, header, data)
}

// latest returns the newest run that matches.
func (j *runJournal) latest(match func(runHeader) bool) (runHeader, bool) {
	for _, h := range slices.Backward(j.headers) {
		if match(h) {
			return h, true
		}
	}
	return runHeader{}, false
}

func (j *runJournal) find(id string) (runHeader, error) {
	h, ok := j.latest(func(h runHeader) bool { return h.ID == id })
	if !ok {
		return h, fmt.Errorf("the store has no record of run %.40q; check --store, and whether the retention has passed", id)
	}
	return h, nil
}

// undoOf returns the newest run that undoes another.
func (j *runJournal) undoOf(id string) (runHeader, bool) {
	return j.latest(func(h runHeader) bool { return h.Undoes == id })
}

// load reads everything that a run has recorded.
func (j *runJournal) load(ctx context.Context, h runHeader) (*dataRun, error) {
	r := newRun(h, make(map[string]string))
	r.recorded = true
	for batch := range slices.Chunk(j.parts[h.ID], tenantConcurrency) {
		parts, errs := make([]runPart, len(batch)), make([]error, len(batch))
		var reads sync.WaitGroup
		for i, e := range batch {
			reads.Go(func() { parts[i], errs[i] = readEntry[runPart](ctx, j, e) })
		}
		reads.Wait()
		if err := cmp.Or(errs...); err != nil {
			return nil, err
		}
		for _, p := range parts {
			r.add(p)
		}
	}
	return r, nil
}

// begin names a new run and records it. The header comes last, because it publishes the run.
func (j *runJournal) begin(ctx context.Context, r *dataRun) error {
	last, _ := j.latest(func(runHeader) bool { return true })
	r.Number = last.Number + 1
	r.ID = fmt.Sprintf("r%d%s", r.Number, strings.ToLower(rand.Text()[:6]))
	for names := range slices.Chunk(slices.Collect(maps.Keys(r.tenants)), tenantsPerPart) {
		part := runPart{Tenants: make(map[string]string)}
		for _, name := range names {
			part.Tenants[name] = r.tenants[name]
		}
		if err := j.record(ctx, r, part); err != nil {
			return err
		}
	}
	return appendEntry(ctx, j, r.ID, true, r.runHeader)
}

func (j *runJournal) record(ctx context.Context, r *dataRun, p runPart) error {
	return appendEntry(ctx, j, r.ID, false, p)
}

var errChangeUnknown = errors.New("its history no longer has the states that the run recorded, so it was deleted and created again, or they have expired")

// applied returns the run's change of a tenant that has taken effect, or nil. There is at most
// one, because each attempt first seals the tenant and checks the earlier ones.
func (r *dataRun) applied(ctx context.Context, store *durable.Store, key string) (*change, error) {
	has := func(bookmark string) (bool, error) {
		_, err := store.PointAt(ctx, key, durable.Point{Bookmark: bookmark})
		switch {
		case err == nil, errors.Is(err, durable.ErrUndecided):
			return true, nil
		case errors.Is(err, durable.ErrNoHistory):
			return false, nil
		}
		return false, err
	}
	for _, c := range r.changes[key] {
		if after, err := has(c.After); err != nil {
			return nil, err
		} else if after {
			return &c, nil
		}
	}
	for _, c := range r.changes[key] {
		if before, err := has(c.Before); err != nil || before {
			return nil, err
		}
	}
	if len(r.changes[key]) > 0 {
		return nil, errChangeUnknown
	}
	return nil, nil
}
