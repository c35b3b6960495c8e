package stack

import (
	"testing"
	"unsafe"
)

//go:noinline
func descend(depth int) byte {
	var frame [512]byte
	if depth > 0 {
		frame[depth] = descend(depth - 1)
	}
	return frame[depth/2]
}

func TestDeepCallDoesNotMoveAGrownStack(t *testing.T) {
	moved := make(chan bool)
	go func() {
		var local byte
		Grow()
		before := uintptr(unsafe.Pointer(&local))
		descend(16)
		moved <- uintptr(unsafe.Pointer(&local)) != before
	}()
	if <-moved {
		t.Error("the stack has moved")
	}
}
