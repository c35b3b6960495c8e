package seats

import (
	"maps"
	"slices"
	"time"

	"example.com/tenure/internal/bootstrap"
)

const (
	// dateError covers the rounding and the delay of a response's Date header.
	dateError = 5 * time.Second
	// clockTolerance is the largest difference between clocks that agree.
	clockTolerance = time.Minute
)

// clocks says by how much other replicas' clocks are ahead of this host's, by address. A new
// cluster takes its epoch base from their median, because no later cluster can undo a wrong one.
type clocks map[string]time.Duration

func (c clocks) add(addr string, date time.Time) {
	switch offset := time.Until(date); {
	case date.IsZero():
	case offset.Abs() < dateError:
		c[addr] = 0
	default:
		c[addr] = offset
	}
}

// correction returns what to add to this host's clock. If half of the clocks disagree with
// the other half, it chooses the earlier one, and returns an error too.
func (c clocks) correction() (time.Duration, error) {
	offsets := append(slices.Collect(maps.Values(c)), 0)
	slices.Sort(offsets)
	earlier := offsets[(len(offsets)-1)/2]
	later := offsets[len(offsets)/2]
	if later-earlier > clockTolerance {
		return earlier, refuse("the replicas' clocks differ by %v, and new epochs depend on them: correct the wrong clock, or start another replica", (later - earlier).Round(time.Second))
	}
	return later, nil
}

// epochBase returns the number above which the new cluster's epochs start. It is normally derived from the
// time at which the recovery's wait ends, so that no epoch is ahead of the clock, on which a later recovery
// may have to rely. If that value does not exceed the highest known epoch, the base is that epoch plus a
// safety margin. storeRead says that highest covers all stored epochs.
func (p recoveryPlan) epochBase(now time.Time, highest uint64, storeRead bool) (uint64, error) {
	correction, disagreement := p.clocks.correction()
	now = now.Add(correction)
	byClock := bootstrap.EpochBase(now.Add(p.wait()))
	switch {
	case highest <= 1 && disagreement != nil:
		// With --epoch-above 1, the operator only asks to trust the clock, so the clocks must still agree.
		return 0, disagreement
	case byClock > highest:
		return byClock, nil
	case highest == 0 && !storeRead:
		return 0, refuse("no replica knows an epoch, and the clock says %s: correct it, or pass --epoch-above with the highest epoch in your stores", now.Format(time.DateOnly))
	}
	return highest + bootstrap.UnwrittenEpochs, nil
}
