package embedded

import (
	"errors"
	"fmt"
	"io"
	"os"
	"time"
)

const (
	heartbeatInterval = 2 * time.Second
	heartbeatTimeout  = 3 * time.Second
	missedHeartbeats  = 5
)

var errSilent = fmt.Errorf("it did not run for %v, as after SIGSTOP", missedHeartbeats*heartbeatTimeout)

// sendHeartbeats sends empty messages until the process exits.
func (o *outbox) sendHeartbeats() {
	for {
		o.send(message{})
		time.Sleep(heartbeatInterval)
	}
}

// An inbox reads the child's messages, and fails with errSilent if its heartbeats stop.
// It counts timeouts instead of time, so a starved parent or a paused container does not
// make the child look stopped.
type inbox struct {
	pipe interface {
		io.Reader
		SetReadDeadline(time.Time) error
	}
	started bool // the program's initialization, which may take any time, is over
}

func (in *inbox) Read(p []byte) (int, error) {
	for missed := 0; missed < missedHeartbeats || !in.started; missed++ {
		_ = in.pipe.SetReadDeadline(time.Now().Add(heartbeatTimeout)) // Read reports a closed pipe
		n, err := in.pipe.Read(p)
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			in.started = true
			return n, err
		}
	}
	return 0, errSilent
}
