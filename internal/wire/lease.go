package wire

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"example.com/tenure"
	"example.com/tenure/fsm"
	"example.com/tenure/internal/invalid"
	"example.com/tenure/internal/spare"
)

// AppendLeaseRequest appends what OpLease takes: the length of a log entry, the
// entry, and a varint of milliseconds for each command, or nothing if none
// waits. The commands are acquires,
// renewals, releases and forgets, and how long each may wait in the queue. waits is
// nil if none does; a part of a millisecond counts as a whole one. Commands are
// sent by key, owner and epoch: the number that a leader has given one is left
// out. The error is a [*NotSent] that says what can't be sent at all.
func AppendLeaseRequest(dst []byte, commands []fsm.Command, waits []time.Duration) ([]byte, error) {
	entry, err := entryOf(commands)
	if err != nil {
		return dst, &NotSent{Err: err}
	}
	return appendLeaseEntry(dst, entry, len(commands), waits)
}

func appendLeaseEntry(dst, entry []byte, count int, waits []time.Duration) ([]byte, error) {
	start := len(dst)
	out := binary.AppendUvarint(slices.Grow(dst, len(entry)+binary.MaxVarintLen32), uint64(len(entry)))
	out = appendWaits(append(out, entry...), waits)
	if size := len(out) - start; size > MaxRequest {
		return dst, &NotSent{Err: fmt.Errorf("%w: %d commands of %d bytes, at most %d are allowed: send smaller batches",
			ErrOverload, count, size, MaxRequest)}
	}
	return out, nil
}

// roomFor returns a capacity that fits an entry of so many commands with short names.
func roomFor(commands int) int { return 96 + 40*commands }

func entryOf(commands []fsm.Command) ([]byte, error) {
	room := make([]byte, 0, roomFor(len(commands)))
	if entry, ok := appendRenewals(room, commands); ok {
		return entry, nil
	}
	commands = withoutNumbers(commands)
	if err := checkCommands(commands); err != nil {
		return nil, err
	}
	return fsm.AppendEntry(room, commands)
}

// withoutNumbers returns the commands without their numbers, in a copy if any
// has one.
func withoutNumbers(commands []fsm.Command) []fsm.Command {
	numbered := func(c fsm.Command) bool { return c.Number != (fsm.Number{}) }
	if !slices.ContainsFunc(commands, numbered) {
		return commands
	}
	commands = slices.Clone(commands)
	for i := range commands {
		commands[i].Number = fsm.Number{}
	}
	return commands
}

// checkCommands reports a command that nobody but a leader may put into an
// entry: one that names a tenure by its number or brings evidence, or that
// changes the cluster.
func checkCommands(commands []fsm.Command) error {
	if len(commands) == 0 {
		return fmt.Errorf("%w: no commands", ErrMalformed)
	}
	for i := range commands {
		c := &commands[i]
		if c.Kind == fsm.Cluster || c.Prune || c.Number != (fsm.Number{}) || c.Evidence != (fsm.Evidence{}) {
			return fmt.Errorf("%w: command %d (kind %d) is one that only a leader makes", ErrMalformed, i, c.Kind)
		}
	}
	return nil
}

func appendWaits(dst []byte, waits []time.Duration) []byte {
	if !slices.ContainsFunc(waits, func(wait time.Duration) bool { return wait > 0 }) {
		return dst
	}
	for _, wait := range waits {
		dst = binary.AppendUvarint(dst, uint64(max(0, wait+time.Millisecond-1)/time.Millisecond))
	}
	return dst
}

// PeekLeaseRequest returns the first command of what OpLease takes, how many there are,
// and whether any may wait: to make them all may take a lot more memory than the request.
// The errors are those of [DecodeLeaseRequest].
func PeekLeaseRequest(p []byte) (first fsm.Command, n int, waits bool, err error) {
	c := cursor{data: p}
	entry := c.take(c.uvarint())
	if c.err != nil {
		return first, 0, false, c.err
	}
	first, n = peekRenewals(entry)
	if n == 0 {
		first, n, err = fsm.Peek(entry)
	}
	return first, n, len(c.rest()) > 0, err
}

// DecodeLeaseRequest reads what OpLease takes: at least one command, and waits
// that are nil or one for each command. Their values are as they were sent, for
// the node to check. The error is an [ErrMalformed], or fsm's.
func DecodeLeaseRequest(p []byte) ([]fsm.Command, []time.Duration, error) {
	c := cursor{data: p}
	entry := c.take(c.uvarint())
	if c.err != nil {
		return nil, nil, c.err
	}
	commands, err := commandsOf(entry)
	if err != nil {
		return nil, nil, err
	}
	waits, err := c.waits(len(commands))
	return commands, waits, err
}

func commandsOf(entry []byte) ([]fsm.Command, error) {
	if renewals := decodeRenewals(entry); renewals != nil {
		return renewals, nil
	}
	commands, err := fsm.DecodeEntry(entry)
	if err != nil {
		return nil, err
	}
	return commands, checkCommands(commands)
}

func (c *cursor) waits(n int) ([]time.Duration, error) {
	if len(c.rest()) == 0 {
		return nil, nil
	}
	waits := make([]time.Duration, n)
	for i := range waits {
		ms := c.uvarint()
		if ms > uint64(tenure.MaxWait/time.Millisecond) {
			c.fail("a wait of %d ms, at most %v is allowed", ms, tenure.MaxWait)
		}
		waits[i] = time.Duration(ms) * time.Millisecond
	}
	if c.err == nil && len(c.rest()) > 0 {
		c.fail("more waits than the %d commands", n)
	}
	return waits, c.err
}

// AppendLeaseAnswer appends the answer of OpLease: a result for each of the
// request's commands. What a result repeats of its command is not sent.
func AppendLeaseAnswer(dst []byte, commands []fsm.Command, results []tenure.Result) []byte {
	if err := commonFailure(results); err != nil {
		return AppendFailure(dst, err)
	}
	start := len(dst)
	dst = append(slices.Grow(dst, 16+2*len(results)), answerDone)
	var index uint64
	for i := range results {
		dst = appendResult(dst, &commands[i], &results[i], &index)
		if len(dst)-start > MaxAnswer {
			return AppendFailure(dst[:start], &tenure.UnavailableError{
				MaybeApplied: true, Reason: "the results are too large for one response: send smaller batches",
			})
		}
	}
	return dst
}

// commonFailure returns the error of a large batch that is unavailable as a whole, as at
// a leader change. Encoding it for each command would cost far more than granting them.
func commonFailure(results []tenure.Result) error {
	const largeBatch = 16
	if len(results) < largeBatch {
		return nil
	}
	first, _ := results[0].Err.(*tenure.UnavailableError)
	for i := range results {
		u, ok := results[i].Err.(*tenure.UnavailableError)
		if !ok || u.MaybeApplied != first.MaybeApplied || u.Reason != first.Reason || !errors.Is(u.Err, first.Err) {
			return nil
		}
	}
	return &tenure.UnavailableError{MaybeApplied: first.MaybeApplied, Reason: first.Reason, Err: first.Err}
}

// DecodeLeaseAnswer reads the answer to a request with these commands. The
// error is a refusal of the whole request, or an [ErrMalformed].
func DecodeLeaseAnswer(p []byte, commands []fsm.Command) ([]tenure.Result, error) {
	body, err := openAnswer(p)
	if err != nil {
		return nil, explainOldNode(err)
	}
	c := cursor{data: body}
	results := spare.Results.Make(len(commands))
	var index uint64
	for i := range results {
		results[i] = c.result(&commands[i], &index)
	}
	if c.err == nil && len(c.rest()) > 0 {
		c.fail("more results than the %d commands", len(commands))
	}
	if c.err != nil {
		return nil, c.err
	}
	return results, nil
}

// explainOldNode turns the refusal of a node that knows only the first format version
// into the error that an upgraded node returns before finalize.
func explainOldNode(err error) error {
	var e *tenure.InvalidError
	if errors.As(err, &e) && e.Field == "request" && strings.Contains(e.Value, "this program knows 1 to 1:") {
		return invalid.NotFinalized("", fsm.FirstVersion, fsm.NewestVersion())
	}
	return err
}

// A result is one of these, with its kind in the lowest bits of the first byte. The
// result of a renewal is two bytes.
//
//	granted: record, [TTL], grant index less the one of the grant before
//	refused: record, remaining time
//	failed:  the length of a failure, and the failure in JSON
const (
	resultGranted = 1
	resultRefused = 2 // held
	resultFailed  = 3
	resultKind    = 3

	sameTTL = 1 << 2 // as the command has
)

// named returns what a command says of the record that its result tells.
func named(c *fsm.Command) tenure.Record {
	return tenure.Record{Key: c.Key, Owner: c.Owner, Epoch: c.Epoch}
}

// appendResult appends the result of a command. index is that of the grant
// before it in the answer.
func appendResult(dst []byte, c *fsm.Command, r *tenure.Result, index *uint64) []byte {
	if r.Err != nil {
		return appendError(dst, c, r.Err)
	}
	g := &r.Grant
	head, known := byte(resultGranted), named(c)
	if g.TTL == c.TTL {
		head |= sameTTL
	}
	dst = appendRecord(dst, head, &g.Record, &known)
	if head&sameTTL == 0 {
		dst = binary.AppendUvarint(dst, packDuration(g.TTL))
	}
	dst = binary.AppendVarint(dst, int64(g.Index-*index))
	*index = g.Index
	return dst
}

func appendError(dst []byte, c *fsm.Command, err error) []byte {
	f := failureOf(err)
	if f.Held != nil {
		known := named(c)
		dst = appendRecord(dst, resultRefused, &f.Held.Record, &known)
		return binary.AppendUvarint(dst, packDuration(f.Held.Remaining))
	}
	part := appendJSON(nil, f)
	dst = binary.AppendUvarint(append(dst, resultFailed), uint64(len(part)))
	return append(dst, part...)
}

func appendBare(dst []byte, text string) []byte {
	return append(binary.AppendUvarint(dst, uint64(len(text))), text...)
}

// result reads the result of a command.
func (c *cursor) result(of *fsm.Command, index *uint64) tenure.Result {
	head, r := c.byte(), named(of)
	switch head & resultKind {
	case resultGranted:
		c.record(head, &r)
		g := tenure.Grant{Record: r, TTL: of.TTL}
		if head&sameTTL == 0 {
			g.TTL = c.duration()
		}
		*index += uint64(c.varint())
		g.Index = *index
		return tenure.Result{Grant: g}
	case resultRefused:
		c.record(head, &r)
		return tenure.Result{Err: &tenure.HeldError{Record: r, Remaining: c.duration()}}
	case resultFailed:
		return tenure.Result{Err: c.failed()}
	}
	c.fail("result of unknown kind %d", head&resultKind)
	return tenure.Result{}
}

func (c *cursor) failed() error {
	brought, err := decodeFailure(c.take(c.uvarint()))
	if err != nil && c.err == nil {
		c.err, c.at = err, len(c.data)
	}
	return brought
}

// A cursor reads what one of the functions above wrote. Its first error sticks,
// and everything read after it is zero, so that a decoder need look only once,
// at the end.
type cursor struct {
	data []byte
	at   int // what comes next; a number, since pointers that are written cost time while garbage is collected
	err  error
}

func (c *cursor) rest() []byte { return c.data[c.at:] }

func (c *cursor) fail(format string, args ...any) {
	if c.err == nil {
		c.err = fmt.Errorf("%w: %s", ErrMalformed, fmt.Sprintf(format, args...))
	}
	c.at = len(c.data)
}

// uvarint reads a varint in its shortest form.
func (c *cursor) uvarint() uint64 {
	if c.at < len(c.data) && c.data[c.at] < 0x80 {
		c.at++
		return uint64(c.data[c.at-1])
	}
	v, n := binary.Uvarint(c.rest())
	if n <= 0 || n > 1 && c.data[c.at+n-1] == 0 {
		c.fail("bad varint")
		return 0
	}
	c.at += n
	return v
}

// varint reads a signed varint in its shortest form.
func (c *cursor) varint() int64 {
	v := c.uvarint()
	return int64(v>>1) ^ -int64(v&1)
}

func (c *cursor) take(n uint64) []byte {
	rest := c.rest()
	if n > uint64(len(rest)) {
		c.fail("%d bytes of %d", n, len(rest))
		return nil
	}
	c.at += int(n)
	return rest[:n]
}

func (c *cursor) byte() byte {
	b := c.take(1)
	if len(b) == 0 {
		return 0
	}
	return b[0]
}

// text reads a length and so many bytes, at most the given number.
func (c *cursor) text(most int) string {
	b := c.take(c.uvarint())
	if len(b) > most || !utf8.Valid(b) {
		c.fail("a text of %d bytes, at most %d of UTF-8 are allowed", len(b), most)
		return ""
	}
	return string(b)
}

// packDuration returns a duration in milliseconds<<1, or in nanoseconds<<1 | 1
// if it isn't whole. A negative one, which no result holds, becomes 0.
func packDuration(d time.Duration) uint64 {
	switch {
	case d < 0:
		return 0
	case d%time.Millisecond == 0:
		return uint64(d/time.Millisecond) << 1
	default:
		return uint64(d)<<1 | 1
	}
}

// duration reads what packDuration made.
func (c *cursor) duration() time.Duration {
	v := c.uvarint()
	if v&1 == 1 {
		return time.Duration(v >> 1)
	}
	const most = uint64(1<<63-1) / uint64(time.Millisecond)
	if v>>1 > most {
		c.fail("a duration of %d ms", v>>1)
		return 0
	}
	return time.Duration(v>>1) * time.Millisecond
}
