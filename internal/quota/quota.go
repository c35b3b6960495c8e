// Package quota computes how many keys a node can hold.
package quota

import (
	"fmt"
	"math"
	"strconv"

	"example.com/tenure"
	"example.com/tenure/fsm"
	"example.com/tenure/internal/fleet/keys"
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

// Applies reports whether the quota is enforced in a cluster of a format version. A
// cluster of the first version may have grown past the default quota and cannot prune.
func (q Quota) Applies(version uint8) bool { return q.Keys > 0 || version > fsm.FirstVersion }

// CheckHeadroom returns an error if enforcing the quota would soon refuse keys.
func (q Quota) CheckHeadroom(records int, bytes int64) error {
	limit := q.Limit(records, bytes)
	if most := limit - limit/10; limit > 0 && records > most {
		return &tenure.InvalidError{Field: "key_count", Value: strconv.Itoa(records),
			Bound: fmt.Sprintf("at most %d, because finalizing enables the default key quota of %d: set --max-keys on every node (-1 for no quota), or raise their memory limit", most, limit)}
	}
	return nil
}

// Admit returns an error that matches [tenure.ErrQuota] if a cluster with so many
// records must not create one for key. Keys that coordinate a fleet may use a reserve
// above the limit, so that replicas can still join and drain. They also have one above
// inherited, the records at the start of this leadership, in case the limit was lowered.
func Admit(key string, records, inherited, limit int) error {
	if most := limit - limit/10; limit > 0 && records >= most && keys.Split(key).Kind == keys.Alarm && IsFleetKey(key) {
		// Removing an alarm takes a wake, which needs a record.
		return &tenure.InvalidError{Key: key, Field: "key_count", Value: strconv.Itoa(records + 1),
			Bound: fmt.Sprintf("at most %d for an alarm, 90%% of the cluster's key quota: raise --max-keys or the nodes' memory limit", most)}
	}
	inReserve := records-limit < max(limit/20, minReserve) || records-inherited < minReserve
	if limit == 0 || records < limit || inReserve && keys.Split(key).UsesReserve() {
		return nil
	}
	return &tenure.InvalidError{Key: key, Field: "key_count", Value: strconv.Itoa(records + 1),
		Bound: fmt.Sprintf("at most %d, the cluster's key quota: remove unused keys with `tenure prune`, or raise --max-keys or the nodes' memory limit", limit)}
}

const minReserve = 4096

// IsFleetKey reports whether key has the form of a key of package fleet.
func IsFleetKey(key string) bool { return keys.Split(key).OfFleet() }
