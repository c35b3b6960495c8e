//go:build !race

package fleet_test

// underRace says whether the race detector is enabled.
const underRace = false
