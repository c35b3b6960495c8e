package embedded

import (
	"errors"
	"slices"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/internal/member"
	"example.com/tenure/internal/wire"
	"example.com/tenure/node"
)

// A request asks the child to open its node. It is empty under [Main]. A later request asks
// the child to hand its vote over, or else to close the node.
type request struct {
	Settings []byte   // JSON
	Fields   []string // the parent's plainFields
	HandOver bool
}

// A message goes from the child to its parent, as JSON. It has one field set, or none if it
// is a heartbeat. Both processes run the same binary, so the format has no version.
type message struct {
	Log     *logLine
	Opened  *location
	State   *state
	Stopped *stopped
}

type logLine struct {
	Name    string
	Level   hclog.Level
	Message string
	Args    []any // as hclog defines them
}

// A location is where the child's node listens and keeps its data.
type location struct {
	member.Location
	Dir string // absolute, or empty without Config.Dir
}

// A state is what the parent needs to know of a running node. The child sends each change.
type state struct {
	WaitsFor string // "" if the node is ready
	Referral *wire.Referral
}

// A stopped is the child's last message.
type stopped struct {
	Cause    *childError // from opening the node, or from Node.Err
	CloseErr *childError
}

// sentinels are the errors of a node that errors.Is also finds in the parent.
var sentinels = []error{node.ErrClosed, node.ErrRemoved, node.ErrSuperseded, node.ErrStaleCopy}

// A childError is an error that has crossed the pipe.
type childError struct {
	Text     string
	Sentinel int // an index of sentinels, or -1
	Invalid  *tenure.InvalidError
}

func describe(err error) *childError {
	if err == nil {
		return nil
	}
	e := &childError{Text: err.Error()}
	e.Sentinel = slices.IndexFunc(sentinels, func(sentinel error) bool { return errors.Is(err, sentinel) })
	errors.As(err, &e.Invalid)
	return e
}

func (e *childError) Error() string { return e.Text }

func (e *childError) Unwrap() error {
	switch {
	case e.Sentinel >= 0:
		return sentinels[e.Sentinel]
	case e.Invalid != nil:
		return e.Invalid
	}
	return nil
}
