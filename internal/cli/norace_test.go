//go:build !race

package cli

// underRace says whether the race detector looks on.
const underRace = false
