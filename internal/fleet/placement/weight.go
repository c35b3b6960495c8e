package placement

const (
	// One is what a tenant of weight 1 counts: means are no whole numbers.
	One = 64
	// heaviest is the weight of all that weigh more: sums of it can't overflow.
	heaviest = 1 << 38
)

// What a weight does from list to list is mostly noise, and no reason to move anything. So all
// tenants count the same until the means of their weights put a replica's load further off than noise
// does: loads that only vary are the same in each plan, however little they may be apart.
const (
	smoothing = 8 // lists that the mean is about of
	noise     = 3 // the part of what a tenant counts that may be noise, but one at least
)

// Scale converts a listed weight to the unit of plans.
func Scale(listed int) int64 { return min(max(int64(listed), 1), heaviest) * One }

// Noise returns how far a weight may drift without being a reason to move.
func Noise(weight int64) int64 { return max(weight/noise, One) }

// Smooth returns the mean of a tenant's weights with the one that is listed now; before is that
// without it, 0 if the tenant is new.
func Smooth(before, listed int64) int64 {
	switch {
	case before == 0:
		return listed
	case listed > before:
		return before + (listed-before+smoothing-1)/smoothing // rounded up, so that it gets there
	}
	return before - (before-listed+smoothing-1)/smoothing
}
