// Package quota computes how many keys a node can hold.
package quota

import (
	"fmt"
	"math"
	"strconv"
	"strings"

	"example.com/tenure"
)

// A Quota limits the records of a cluster by number or, if Keys is 0, by size. The
// zero Quota is no limit.
type Quota struct {
	Keys  int
	Bytes int64
}

// typicalRecord is the size of a record with a short key.
const typicalRecord = 160

// Limit returns the number of records at which new keys are refused, or 0 for no
// limit. It assumes that new records have the average size of the given ones.
func (q Quota) Limit(records int, bytes int64) int {
	if q.Keys > 0 || q.Bytes == 0 {
		return q.Keys
	}
	average := float64(bytes+typicalRecord) / float64(records+1)
	return int(min(max(float64(q.Bytes)/average, 1), math.MaxInt32))
}

// Admit returns an error that matches [tenure.ErrQuota] if a cluster with so many
// records must not create one for key. Keys that coordinate a fleet may use a reserve
// above the limit, so that replicas can still join and drain.
func Admit(key string, records, limit int) error {
	if limit == 0 || records < limit || coordinates(key) && records-limit < reserve(limit) {
		return nil
	}
	return &tenure.InvalidError{Key: key, Field: "key_count", Value: strconv.Itoa(records + 1),
		Bound: fmt.Sprintf("at most %d, the cluster's key quota: remove unused keys with `tenure prune`, or raise --max-keys or the nodes' memory limit", limit)}
}

func reserve(limit int) int { return max(limit/20, 4096) }

// IsFleetKey reports whether key has the form of a key of package fleet.
func IsFleetKey(key string) bool { return fleetKind(key) == "t/" || coordinates(key) }

func coordinates(key string) bool {
	switch fleetKind(key) {
	case "planner", "on-demand", "m/", "plan/", "move/", "bar/", "unserved/", "cordon/", "retired/",
		"full/", "counts/", "weight/", "mean/", "unreachable/", "opening/", "trial/":
		return true
	}
	return false
}

// fleetKind returns the second segment of a key, with the slash that follows it.
func fleetKind(key string) string {
	_, rest, _ := strings.Cut(key, "/")
	if i := strings.IndexByte(rest, '/'); i >= 0 {
		return rest[:i+1]
	}
	return rest
}
