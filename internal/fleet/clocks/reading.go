// Package clocks compares the wall clocks of a fleet's replicas, so that no irreversible step
// rests on one of them. internal/fleet/clocks/README.md has the rules.
package clocks

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/keys"
	"example.com/tenure/internal/fleet/keyspace"
)

const (
	// Tolerance is the difference up to which two clocks agree.
	Tolerance = time.Minute
	// Refresh is how often a replica publishes its clock.
	Refresh = 4 * time.Minute
	// Slack is the difference up to which a clock may still decide what is due or has expired.
	// It exceeds the age of a running replica's reading.
	Slack = 10 * time.Minute
	// Probation is how long a replica that is alone distrusts its clock after a step.
	Probation = 5 * time.Minute
)

// A Reading is what a replica publishes about its clock. It has the form of a report, whose
// fields older releases ignore.
type Reading struct {
	Time   time.Time     `json:"clock"`
	Host   string        `json:"host"`
	Uptime time.Duration `json:"up"`
	Wrong  bool          `json:"wrong,omitempty"` // the replica does not trust this time
	Ask    bool          `json:"ask,omitempty"`   // all other replicas respond with a new reading
}

// Host identifies this host's clock. Containers share the boot ID, as they share the clock.
var Host = sync.OnceValue(func() string {
	id, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		name, _ := os.Hostname() // hosts without a name count as one
		id = []byte(name)
	}
	return fmt.Sprintf("%.4x", sha256.Sum256(id))
})

// Key returns the key that publishes the reading.
func (r Reading) Key(fleet keys.Fleet, owner string) string {
	text, _ := json.Marshal(r) // it fails only after the year 9999
	return fleet.Reports(owner) + string(text)
}

func parse(record tenure.Record) (r Reading, ok bool) {
	key := keys.Split(record.Key)
	_, text := keys.CutOwner(key.Rest)
	if !record.Held || key.Kind != keys.Counts || !strings.HasPrefix(text, `{"clock":`) {
		return r, false
	}
	err := json.Unmarshal([]byte(text), &r)
	return r, err == nil
}

// List returns the readings that their replicas trust. Their age is unknown: it is usually
// below Refresh, but a restarted cluster still has those of dead replicas.
func List(ctx context.Context, cluster keyspace.Lister, fleet keys.Fleet) (readings []Reading, err error) {
	err = keyspace.Each(ctx, cluster, fleet.Prefix(keys.Counts), func(v tenure.View) {
		if r, ok := parse(v.Record); ok && !v.Expired && !r.Wrong {
			readings = append(readings, r)
		}
	})
	return readings, err
}

// Confirms reports whether a listed reading is within Slack of a time.
func (r Reading) Confirms(now time.Time) bool { return now.Sub(r.Time).Abs() <= Slack }

type confirmedKey struct{}

// WithConfirmed returns the context of a sweep whose operator has confirmed the wall clocks.
func WithConfirmed(ctx context.Context) context.Context {
	return context.WithValue(ctx, confirmedKey{}, true)
}

// IsConfirmed reports whether ctx comes from [WithConfirmed].
func IsConfirmed(ctx context.Context) bool { return ctx.Value(confirmedKey{}) != nil }
