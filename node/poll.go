package node

import "time"

// pollGrid is the spacing of the instants at which a node's periodic checks run. Waking an
// idle process costs more than the checks, so they share their wakeups.
const pollGrid = 250 * time.Millisecond

// onGrid returns the time until the instant of the grid that is nearest to d from now.
// d must be at least pollGrid.
func onGrid(d time.Duration) time.Duration {
	now := time.Now()
	return now.Add(d).Round(pollGrid).Sub(now)
}
