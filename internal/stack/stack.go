// Package stack saves short-lived goroutines most of the cost of growing their stacks.
package stack

// frameBytes results in a stack of 16 KiB, the largest that the runtime caches per processor.
const frameBytes = 10 << 10

// Grow enlarges the stack of a goroutine that has just started. Otherwise the runtime doubles
// it several times inside a deep call, such as a SQL driver's, and adjusts every frame each time.
func Grow() { largeFrame(-1) }

// largeFrame does not touch its frame for a negative i. The compiler cannot know that.
//
//go:noinline
func largeFrame(i int) byte {
	if i < 0 {
		return 0
	}
	var frame [frameBytes]byte
	frame[i/2] = 1
	return frame[i]
}
