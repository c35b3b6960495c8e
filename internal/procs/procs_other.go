//go:build !linux

package procs

// Descendants returns nothing on this system.
func Descendants(int) []int { return nil }

// AwaitExit returns immediately on this system.
func AwaitExit(int) {}

// HoldWrites fails on this system.
func HoldWrites(Target) (release func(), servers []string, err error) {
	return nil, nil, unsupported("holding a write needs Linux")
}
