// Package spare reuses the slices of large batches. A renewal passes through several of them,
// and fresh memory for each costs more than the renewal itself.
package spare

import (
	"math/bits"
	"sync"

	"example.com/tenure"
	"example.com/tenure/fsm"
)

// These are the pools of a process.
var (
	Commands Pool[fsm.Command]
	Results  Pool[tenure.Result]
	Renewals Pool[tenure.Renewal]
	Bytes    Pool[byte]
)

// A pool keeps slices whose capacities are the powers of two from smallest to largest.
const (
	smallest = 1 << 6
	largest  = 1 << (classes - 1)
	classes  = 17
)

// A Pool keeps unused slices until the garbage collector takes them. The zero value is ready to
// use, and its methods are safe for concurrent use.
type Pool[T any] struct {
	byCapacity [classes]sync.Pool // of *[]T
}

// Make returns n zero values, with a capacity below 2n.
func (p *Pool[T]) Make(n int) []T {
	if n < smallest || n > largest {
		return make([]T, n)
	}
	class := bits.Len(uint(n - 1))
	if s, ok := p.byCapacity[class].Get().(*[]T); ok {
		return (*s)[:n]
	}
	return make([]T, n, 1<<class)
}

// Free offers a slice for reuse. Nothing may read or write it afterwards.
func (p *Pool[T]) Free(s []T) {
	if n := cap(s); n >= smallest && n <= largest && n&(n-1) == 0 {
		whole := s[:n]
		clear(whole)
		p.byCapacity[bits.Len(uint(n-1))].Put(&whole)
	}
}
