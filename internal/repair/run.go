package repair

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"example.com/tenure/durable"
)

// A runHeader says what a run does. A run is one restore, undo or edit of many tenants, over
// all the commands that continue it. internal/repair/README.md describes what it records.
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

func (h runHeader) isEdit() bool { return h.Command != "" }

// repeats reports whether both runs restore the same tenants to the same time.
func (h runHeader) repeats(other runHeader) bool {
	return h.Selection == other.Selection && h.At.Equal(other.At) && h.Undo == other.Undo && h.Command == other.Command
}

// A runPart is an entry of the journal other than the header.
type runPart struct {
	Tenants  map[string]string `json:"tenants,omitempty"` // each with its bookmark from --tenants, if any
	Plan     []Result          `json:"plan,omitempty"`
	Change   *swap             `json:"change,omitempty"`
	Input    string            `json:"input,omitempty"` // a digest of an edit's standard input
	Finished bool              `json:"finished,omitempty"`
}

// tenantsPerPart keeps a part below the journal's limit, even if every byte of each name is escaped.
const tenantsPerPart = 1000

// A swap is a change of one tenant. It is recorded before it is made, and has taken effect if After
// is in the tenant's history.
type swap struct {
	Key    string `json:"key"`
	Before string `json:"before"`
	After  string `json:"after"`
}

// A run has what the journal had recorded of it when this process read it.
type run struct {
	runHeader
	tenants  map[string]string
	plan     map[string]Result
	changes  map[string][]swap
	inputs   []string
	finished bool
	recorded bool // the journal has its header
}

func newRun(h runHeader, tenants map[string]string) *run {
	return &run{runHeader: h, tenants: tenants, plan: make(map[string]Result), changes: make(map[string][]swap)}
}

func (r *run) add(p runPart) {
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

func (r *run) names() []string { return slices.Sorted(maps.Keys(r.tenants)) }

func (r *run) selects(name string) bool {
	_, ok := r.tenants[name]
	return ok
}

// digest returns a short text that identifies a value.
func digest[T map[string]string | []string](value T) string {
	text, _ := json.Marshal(value) // cannot fail for these types
	return fmt.Sprintf("%.12x", sha256.Sum256(text))
}

var errChangeUnknown = errors.New("its history no longer has the states that the run recorded, so it was deleted and created again, or they have expired")

// applied returns the run's change of a tenant that has taken effect, or nil. There is at most
// one, because each attempt first seals the tenant and checks the earlier ones.
func (r *run) applied(ctx context.Context, s *Store, key string) (*swap, error) {
	has := func(bookmark string) (bool, error) {
		_, err := s.data.PointAt(ctx, key, durable.Point{Bookmark: bookmark})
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
