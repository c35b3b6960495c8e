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
	if !v.used.Load() {
		return bottom.Read(p)
	}
	if inReadThrough, expects := inspectCallers(); inReadThrough {
		v.expects = expects
		v.waiting <- expects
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

// inspectCallers reports whether ReadThrough is among the callers. Other goroutines reach the valve too:
// net/http watches a connection from the end of a body, and a decompressor may read in the background.
// Stopping such a read would not stop the readers above.
//
// It also reports whether the read passes the server's body for Expect: 100-continue. Middleware can hide both
// that body's type and the header, but not its frame.
func inspectCallers() (inReadThrough, expects bool) {
	var callers [128]uintptr
	frames := runtime.CallersFrames(callers[:runtime.Callers(0, callers[:])])
	for more := true; more; {
		var frame runtime.Frame
		frame, more = frames.Next()
		if strings.HasSuffix(frame.Function, ".(*Valve).ReadThrough") {
			return true, expects
		}
		expects = expects || frame.Function == "net/http.(*expectContinueReader).Read"
	}
	return false, false
}
