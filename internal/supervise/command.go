package supervise

import (
	"os"
	"syscall"
	"time"
)

// A Command is what to run.
type Command struct {
	Path  string   // of the executable
	Argv  []string // its arguments, from its name on
	Env   []string
	Files [3]*os.File // standard input, output and error
	// Foreground makes the command's process group the foreground group of
	// the terminal that Files[0] is. The caller's must be that now.
	Foreground bool
	// Grace is between SIGTERM and SIGKILL for what the command left behind
	// when it ended.
	Grace time.Duration
}

// A Kind says what a [Report] tells.
type Kind string

// The kinds of reports. The last one is Failed or Exited, unless the supervisor
// was killed.
const (
	Started Kind = "started" // Pid is the command's and its process group's
	Failed  Kind = "failed"  // the command could not be started: Message says why
	Stopped Kind = "stopped" // the command was stopped by the terminal or by SIGTSTP: Signal says by which signal
	Immune  Kind = "immune"  // the processes that Message lists run as another user and can't be killed
	Warned  Kind = "warned"  // the warning's instant passed, SIGTERM was sent
	Fenced  Kind = "fenced"  // the kill's instant passed, SIGKILL was sent
	Left    Kind = "left"    // the command is gone, but not what it left behind: that was sent SIGTERM
	Exited  Kind = "exited"  // the command and all that it started are gone: Code is its exit code
)

// A Report goes from the supervisor to the front.
type Report struct {
	Kind    Kind           `json:"kind"`
	Pid     int            `json:"pid,omitempty"`
	Code    int            `json:"code,omitempty"` // as a shell has it: 128 and the number for a signal
	Message string         `json:"message,omitempty"`
	Signal  syscall.Signal `json:"signal,omitempty"`
}
