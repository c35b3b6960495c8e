package wire

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/bootstrap"
	"example.com/tenure/internal/moves"
)

// The operations of the API, with what each takes and answers: a value in JSON,
// but for OpLease, and for the answers of OpList and OpFollow. A reader passes over fields that it doesn't know, so that a
// later version can add some.
const (
	OpLease     byte = iota + 1 // AppendLeaseRequest; AppendLeaseAnswer
	OpReadIndex                 // nothing; the index (uint64) of an entry appended after the request arrived
	OpGet                       // a key (string); tenure.View
	OpJoin                      // Join; nothing
	OpRemove                    // a node's id (string); nothing
	OpTransfer                  // a node's id (string), "" for any; nothing
	OpMembers                   // nothing; []tenure.Member
	OpState                     // an index (uint64); State
	OpIdentify                  // Identify; Identity
	OpPromise                   // Attempt; the Identity, once the promise is on the disk
	OpBootstrap                 // Bootstrap; nothing
	OpAges                      // where a page begins (uint32), 0 at first; Ages
	OpAdmit                     // Admission; nothing
	OpConfigure                 // tenure.ClusterChange; nothing
	OpList                      // tenure.Listing; AppendPage
	OpFollow                    // Follow; AppendFollowed
	OpSilence                   // a server's id in Raft (string); for how long the node has not heard of it (time.Duration)
	OpPrune                     // tenure.PruneRequest; tenure.PruneResult
	OpReach                     // an address (string); the Identity of the node there
)

// FlagForwarded marks a request that a node passes on. It is never passed on
// again.
const FlagForwarded byte = 1

// FlagLifeline marks a renewal from a holder in a starved process. It only informs the
// operator, and older nodes ignore it.
const FlagLifeline byte = 2

// FlagBrief marks renewals whose caller accepts the response of [AppendBriefAnswer]. Older nodes
// ignore it, and send a result for each renewal.
const FlagBrief byte = 4

// Follow asks for the next events of a watch. Without an ID it begins one, and is
// answered at once. The node ends a watch that is not asked for again soon.
type Follow struct {
	Options tenure.WatchOptions
	ID      string // from the answer before
	Next    uint64 // likewise
}

// Identify asks a node for its [Identity].
type Identify struct {
	KnownMoves moves.Latest `json:",omitempty"`
}

// Identity is what a node says of itself to one that wants to bootstrap a cluster
// with it, or to let it in.
type Identity struct {
	ID          string
	Incarnation string // of its data folder
	Process     string // a random token of the process
	Addr        string // advertised
	ClusterID   string // "" if it belongs to none
	Version     uint8  // the newest of log entries that the node knows
	List        string // the same on two nodes that list the same peers
	Alone       bool   // it lists nobody but itself
	Promise     bootstrap.Promise
	Places      []string // where the other members may be

	Moves      moves.History `json:",omitempty"` // of its data directory
	KnownMoves moves.Latest  `json:",omitempty"`
	// ListedIndex is the node's last log index if its own configuration lists it
	// at Addr, and 0 otherwise.
	ListedIndex uint64 `json:",omitempty"`
}

// Attempt asks a node to promise itself to an attempt of the nodes in a list.
type Attempt struct {
	Number bootstrap.Number
	List   string
	// Requested marks an attempt that an operator started with init.
	Requested bool `json:",omitempty"`
}

// Bootstrap asks a node to accept a cluster under an attempt's number, or tells
// it that the cluster stands.
type Bootstrap struct {
	Number  bootstrap.Number
	Cluster bootstrap.Cluster
	Stands  bool
}

// Admission tells a node to which cluster it belongs, once it is a member.
type Admission struct {
	ClusterID    string   // "" if it is no member yet, but to take the place of its former self
	Predecessors []string // as in [Hello]
	LargestTTL   time.Duration
	Incarnation  string   // of the data folder that is meant
	Members      []string // where they may be
}

// Join asks to be let into the cluster.
type Join struct {
	ID          string
	Incarnation string
	Addr        string // advertised
	Nonvoter    bool
}

// State says what a node has applied, and the checksum of its state at an
// index: the one that was asked for if the node still knows it, else another or
// 0 for none.
type State struct {
	Applied  uint64
	Index    uint64 // that Checksum belongs to
	Checksum uint64
	Version  string // of the program

	KnownMoves moves.Latest `json:",omitempty"`
	// Starved lists the owners whose lifelines have recently led to the node.
	Starved []string `json:",omitempty"`
	// SyncTime is how long one sync of the node's disk currently takes. Releases before 0.6.0 omit it.
	SyncTime time.Duration `json:",omitempty"`
}

// maxMessage is how many bytes a message in JSON may have. Few bytes can stand
// for large values.
const maxMessage = 256 << 10

// DecodeMessage reads into m, a pointer to a zero value, what an operation
// takes. The error is an [ErrMalformed].
func DecodeMessage(p []byte, m any) error {
	if len(p) > maxMessage {
		return fmt.Errorf("%w: it has %d bytes, at most %d are allowed", ErrMalformed, len(p), maxMessage)
	}
	if err := json.Unmarshal(p, m); err != nil {
		return fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	return nil
}

// appendJSON appends a value that can be written: the types of this package and
// of the vocabulary can.
func appendJSON(dst []byte, v any) []byte {
	var out bytes.Buffer
	encoder := json.NewEncoder(&out)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(v); err != nil {
		panic(fmt.Sprintf("wire: %T can't be written as JSON: %v", v, err))
	}
	return append(dst, bytes.TrimSuffix(out.Bytes(), []byte("\n"))...)
}

// Ask makes a call of an operation other than OpLease, and reads its answer into
// answer, a pointer to a zero value, or nil where there is nothing to read. The
// error is a [*NotSent] or a [*Broken], the one that the other end gave to
// [AppendFailure], or an [ErrMalformed].
func (c *Conn) Ask(ctx context.Context, op, flags byte, request, answer any) error {
	return c.AskFor(ctx, op, flags, request, func(p []byte) error { return DecodeAnswer(p, answer) })
}

// AskFor is Ask for an answer that is no JSON, which read decodes.
func (c *Conn) AskFor(ctx context.Context, op, flags byte, request any, read func(p []byte) error) error {
	p, err := c.Call(ctx, op, flags, appendJSON(nil, request))
	if err != nil {
		return err
	}
	return read(p)
}

// An answer begins with how the operation went.
const (
	answerDone    = 0 // its message or results follow
	answerFailure = 1 // a failure follows
	answerRenewed = 2 // nothing follows; see AppendBriefAnswer
)

// AppendAnswer appends the answer of an operation that succeeded; m is nil
// where it answers nothing.
func AppendAnswer(dst []byte, m any) []byte { return appendJSON(append(dst, answerDone), m) }

// DecodeAnswer reads an answer into m, as [Conn.Ask] does.
func DecodeAnswer(p []byte, m any) error {
	body, err := openAnswer(p)
	if err != nil || m == nil {
		return err
	}
	return DecodeMessage(body, m)
}

// openAnswer returns what follows an answer's first byte, or the error that it
// brings.
func openAnswer(p []byte) ([]byte, error) {
	switch {
	case len(p) == 0:
		return nil, fmt.Errorf("%w: an empty response", ErrMalformed)
	case p[0] == answerDone:
		return p[1:], nil
	case p[0] == answerFailure:
		failure, err := decodeFailure(p[1:])
		if err != nil {
			return nil, err
		}
		return nil, failure
	}
	return nil, fmt.Errorf("%w: a response that begins with %d", ErrMalformed, p[0])
}

// NotLeader says that the node that was asked does not lead. It is definite:
// nothing was proposed.
type NotLeader struct {
	LeaderID   string // as far as the node knows, else ""
	LeaderAddr string
}

// Error names the leader, if it is known.
func (e *NotLeader) Error() string {
	if e.LeaderID == "" {
		return "not the leader, and no leader is known: try again"
	}
	return fmt.Sprintf("not the leader: ask %s at %s", e.LeaderID, e.LeaderAddr)
}

// A failure is an error as it crosses the wire: one of its fields is set.
type failure struct {
	Held        *tenure.HeldError    `json:",omitempty"`
	Lost        *tenure.LostError    `json:",omitempty"`
	Invalid     *tenure.InvalidError `json:",omitempty"`
	NotLeader   *NotLeader           `json:",omitempty"`
	Unavailable *unavailable         `json:",omitempty"`
}

// An unavailable is a [tenure.UnavailableError] with what a program can ask of
// its cause.
type unavailable struct {
	Key          string
	MaybeApplied bool
	Reason       string
	Cause        string // its text, "" if there is none
	Deadline     bool   // the cause is a context.DeadlineExceeded
	Canceled     bool   // the cause is a context.Canceled
}

// AppendFailure appends an answer that brings an error instead of a result. A
// [*NotLeader] and the errors of package tenure arrive with all their fields;
// of any other the text does, as an UnavailableError that may have been applied.
func AppendFailure(dst []byte, err error) []byte {
	return appendJSON(append(dst, answerFailure), failureOf(err))
}

func failureOf(err error) failure {
	var f failure
	var u *tenure.UnavailableError
	switch {
	// Unavailable first: its cause may be one of the others.
	case errors.As(err, &u):
		f.Unavailable = &unavailable{Key: u.Key, MaybeApplied: u.MaybeApplied, Reason: u.Reason}
		if u.Err != nil {
			f.Unavailable.Cause = u.Err.Error()
			f.Unavailable.Deadline = errors.Is(u.Err, context.DeadlineExceeded)
			f.Unavailable.Canceled = errors.Is(u.Err, context.Canceled)
		}
	case errors.As(err, &f.Held), errors.As(err, &f.Lost), errors.As(err, &f.Invalid), errors.As(err, &f.NotLeader):
	default:
		f.Unavailable = &unavailable{MaybeApplied: true, Reason: err.Error()}
	}
	return f
}

// decodeFailure returns the error that a failure brings, or why it can't be
// read.
func decodeFailure(p []byte) (brought, err error) {
	var f failure
	if err := DecodeMessage(p, &f); err != nil {
		return nil, err
	}
	switch {
	case f.Held != nil:
		return f.Held, nil
	case f.Lost != nil:
		return f.Lost, nil
	case f.Invalid != nil:
		return f.Invalid, nil
	case f.NotLeader != nil:
		return f.NotLeader, nil
	case f.Unavailable != nil:
		u := f.Unavailable
		return &tenure.UnavailableError{Key: u.Key, MaybeApplied: u.MaybeApplied, Reason: u.Reason, Err: u.cause()}, nil
	}
	return nil, fmt.Errorf("%w: a failure of an unknown kind", ErrMalformed)
}

func (u *unavailable) cause() error {
	var is error
	switch {
	case u.Cause == "":
		return nil
	case u.Deadline:
		is = context.DeadlineExceeded
	case u.Canceled:
		is = context.Canceled
	}
	if is != nil && u.Cause == is.Error() {
		return is
	}
	return &remoteCause{text: u.Cause, is: is}
}

// A remoteCause is an error of the other end: its text, and what it is to
// errors.Is.
type remoteCause struct {
	text string
	is   error
}

func (e *remoteCause) Error() string { return e.text }
func (e *remoteCause) Unwrap() error { return e.is }
