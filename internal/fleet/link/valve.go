package link

import (
	"io"
	"runtime"
	"strings"
	"sync/atomic"
)

// A Valve sits at the bottom of a stack of readers. It can stop a read of that stack while the read waits
// for the client, so that none of the readers above runs. Unlike a deadline, it leaves the stream intact.
type Valve struct {
	used    atomic.Bool // ReadThrough is running.
	waiting chan bool   // It holds a token while that read is below the valve.
	expects bool        // This is the value of that token. See Shut.
}

// NewValve returns an open valve.
func NewValve() *Valve { return &Valve{waiting: make(chan bool, 1)} }

// ReadThrough makes one read of top, which the valve can stop. The receiver may be nil.
func (v *Valve) ReadThrough(top io.Reader, p []byte) (int, error) {
	if v != nil {
		v.used.Store(true)
		defer v.used.Store(false)
	}
	return top.Read(p)
}

// ReadBelow makes a read of the bottom reader.
func (v *Valve) ReadBelow(bottom io.Reader, p []byte) (int, error) {
	if v.used.Load() && inReadThrough() {
		// Middleware can hide both the type of the server's body and the header Expect, but not this frame.
		v.expects = hasCaller("net/http.(*expectContinueReader).Read")
		v.waiting <- v.expects
		defer func() { <-v.waiting }()
	}
	return bottom.Read(p)
}

// Shut returns a channel that is ready while a call of ReadThrough is below the valve. Receiving from it
// shuts the valve, and that call then stays there until Open. The received value is true if the call reads
// the body of an HTTP/1 request with Expect: 100-continue. The receiver may be nil.
func (v *Valve) Shut() <-chan bool {
	if v == nil {
		return nil
	}
	return v.waiting
}

// Open lets the stopped read continue.
func (v *Valve) Open() { v.waiting <- v.expects }

// inReadThrough reports whether ReadThrough is among the callers. Other goroutines reach the valve too:
// net/http watches a connection from the end of a body, and a decompressor may read in the background.
// Stopping such a read would not stop the readers above.
func inReadThrough() bool { return hasCaller(".(*Valve).ReadThrough") }

// hasCaller reports whether the name of a function on the goroutine's stack has the suffix.
func hasCaller(suffix string) bool {
	var callers [128]uintptr
	frames := runtime.CallersFrames(callers[:runtime.Callers(0, callers[:])])
	for more := true; more; {
		var frame runtime.Frame
		frame, more = frames.Next()
		if strings.HasSuffix(frame.Function, suffix) {
			return true
		}
	}
	return false
}
