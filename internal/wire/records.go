package wire

import (
	"encoding/binary"
	"fmt"
	"slices"
	"time"
	"unicode/utf8"

	"example.com/tenure"
)

// Followed has the events of a watch since the last answer; none if there were
// none for a while.
type Followed struct {
	ID string // of the watch, for the next question
	// Next is the number of the block that the next question asks for.
	Next uint64
	// Seen is the index of the newest log entry before the watch began, in the
	// answer that begins it: changes up to there are none of it.
	Seen uint64
	// Age is how old what the node has told, with this answer, may have been then;
	// negative if there is more to tell, or the node doesn't know. Changes that came
	// before the watch count as told.
	Age time.Duration
	// Waited is for how long the node had had the question when it answered: who asked
	// knows when that was at the earliest, however long the answer took.
	Waited time.Duration
	// Blocks have the events, for [DecodeEvents]: those of one log entry are in one block.
	Blocks []byte
}

// AppendFollowed appends the answer of OpFollow; the events are blocks that
// [AppendEvents] made, so that all who follow the same share them.
func AppendFollowed(dst []byte, f *Followed, blocks ...[]byte) []byte {
	dst = appendBare(append(dst, answerDone), f.ID)
	dst = binary.AppendUvarint(dst, f.Next)
	dst = binary.AppendUvarint(dst, f.Seen)
	dst = binary.AppendVarint(dst, int64(f.Age))
	dst = binary.AppendUvarint(dst, uint64(f.Waited))
	for _, b := range blocks {
		dst = append(dst, b...)
	}
	return dst
}

// maxID is how long the id of a watch may be.
const maxID = 64

// DecodeFollowed reads the answer of OpFollow, but for its blocks: there may be a hundred
// thousand events in them. The error is a refusal, or an [ErrMalformed].
func DecodeFollowed(p []byte) (f Followed, err error) {
	body, err := openAnswer(p)
	if err != nil {
		return f, err
	}
	c := cursor{data: body}
	f.ID, f.Next, f.Seen, f.Age, f.Waited = c.text(maxID), c.uvarint(), c.uvarint(), time.Duration(c.varint()), time.Duration(c.uvarint())
	f.Blocks = c.rest()
	return f, c.err
}

// DecodeEvents appends the events of the first block to dst, and returns the blocks that
// are left. The error is an [ErrMalformed].
func DecodeEvents(dst []tenure.Event, blocks []byte) (events []tenure.Event, left []byte, err error) {
	c := cursor{data: blocks}
	c.events(&dst)
	return dst, c.rest(), c.err
}

// A record says only what it has not in common with one that the reader knows: the
// one before it in a list, or what a command named. Its first byte tells which that
// is; the three lowest bits of it are free for what goes with the record.
//
//	record: head, [length of the same beginning, rest of the key], [owner], [epoch], [forgotten epoch]
const (
	recordHeld = 1 << (iota + 3)
	sameKey
	sameOwner
	sameEpoch
	sameForgotten
)

func appendRecord(dst []byte, head byte, r, known *tenure.Record) []byte {
	if r.Held {
		head |= recordHeld
	}
	if r.Key == known.Key {
		head |= sameKey
	}
	if r.Owner == known.Owner {
		head |= sameOwner
	}
	if r.Epoch == known.Epoch {
		head |= sameEpoch
	}
	if r.ForgottenAtEpoch == known.ForgottenAtEpoch {
		head |= sameForgotten
	}
	dst = append(dst, head)
	if head&sameKey == 0 {
		same, most := 0, min(len(r.Key), len(known.Key))
		for same < most && r.Key[same] == known.Key[same] {
			same++
		}
		dst = appendBare(binary.AppendUvarint(dst, uint64(same)), r.Key[same:])
	}
	if head&sameOwner == 0 {
		dst = appendBare(dst, r.Owner)
	}
	if head&sameEpoch == 0 {
		dst = binary.AppendUvarint(dst, r.Epoch)
	}
	if head&sameForgotten == 0 {
		dst = binary.AppendUvarint(dst, r.ForgottenAtEpoch)
	}
	return dst
}

// record reads what follows a record's head, in place of the record that is known.
func (c *cursor) record(head byte, r *tenure.Record) {
	r.Held = head&recordHeld != 0
	if head&sameKey == 0 {
		same, rest := c.uvarint(), c.take(c.uvarint())
		if same > uint64(len(r.Key)) || int(same)+len(rest) > tenure.MaxKeyBytes {
			c.fail("a key of %d bytes and %d of another, which has %d", len(rest), same, len(r.Key))
			return
		}
		if r.Key = r.Key[:same] + string(rest); !utf8.ValidString(r.Key) {
			c.fail("a key that is not valid UTF-8")
		}
	}
	if head&sameOwner == 0 {
		r.Owner = c.text(tenure.MaxOwnerBytes)
	}
	if head&sameEpoch == 0 {
		r.Epoch = c.uvarint()
	}
	if head&sameForgotten == 0 {
		r.ForgottenAtEpoch = c.uvarint()
	}
}

// AppendEvents appends events as a block: their number, and of each its kind, its
// index less the one before and, unless changes were missed, its record.
func AppendEvents(dst []byte, events []tenure.Event) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(events)))
	var index uint64
	before := &tenure.Record{}
	for i := range events {
		e := &events[i]
		dst = binary.AppendVarint(append(dst, byte(e.Kind)), int64(e.Index-index))
		index = e.Index
		if e.Kind != tenure.EventMissed {
			dst = appendRecord(dst, 0, &e.Record, before)
			before = &e.Record
		}
	}
	return dst
}

// events reads a block.
func (c *cursor) events(to *[]tenure.Event) {
	n := c.uvarint()
	if n > uint64(len(c.rest())) {
		c.fail("a block of %d events in %d bytes", n, len(c.rest()))
		return
	}
	var index uint64
	var last tenure.Record
	*to = slices.Grow(*to, int(n))
	for ; n > 0 && c.err == nil; n-- {
		e := tenure.Event{Kind: tenure.EventKind(c.byte())}
		index += uint64(c.varint())
		e.Index = index
		if e.Kind != tenure.EventMissed {
			c.record(c.byte(), &last)
			e.Record = last
		}
		*to = append(*to, e)
	}
}

// viewExpired is a bit of the head of a view's record.
const viewExpired = 1

// AppendPage appends the answer of OpList: the cursor, and of each view its
// record and, if that is held, its TTL, index less the one before and remaining
// time; then for how long each has been free.
func AppendPage(dst []byte, p *tenure.Page) []byte {
	dst = appendBare(append(dst, answerDone), p.Cursor)
	dst = binary.AppendUvarint(dst, uint64(len(p.Views)))
	var index uint64
	before := &tenure.Record{}
	for i := range p.Views {
		v := &p.Views[i]
		var head byte
		if v.Expired {
			head = viewExpired
		}
		dst = appendRecord(dst, head, &v.Record, before)
		before = &v.Record
		if v.Record.Held {
			dst = binary.AppendUvarint(dst, packDuration(v.TTL))
			dst = binary.AppendVarint(dst, int64(v.Index-index))
			dst = binary.AppendUvarint(dst, packDuration(v.Remaining))
			index = v.Index
		}
	}
	for i := range p.Views {
		dst = binary.AppendUvarint(dst, packDuration(p.Views[i].FreeFor))
	}
	return dst
}

// DecodePage reads the answer of OpList. The error is a refusal, or an
// [ErrMalformed].
func DecodePage(p []byte) (page tenure.Page, err error) {
	body, err := openAnswer(p)
	if err != nil {
		return page, err
	}
	c := cursor{data: body}
	page.Cursor = c.text(maxMessage)
	n := c.uvarint()
	if n > uint64(len(c.rest())) {
		return page, fmt.Errorf("%w: a page of %d views in %d bytes", ErrMalformed, n, len(c.rest()))
	}
	var index uint64
	var last tenure.Record
	for ; n > 0 && c.err == nil; n-- {
		head := c.byte()
		c.record(head, &last)
		v := tenure.View{Record: last, Expired: head&viewExpired != 0}
		if last.Held {
			v.TTL = c.duration()
			index += uint64(c.varint())
			v.Index, v.Remaining = index, c.duration()
		}
		page.Views = append(page.Views, v)
	}
	if len(c.rest()) > 0 { // else it is from a node of an earlier version
		for i := range page.Views {
			page.Views[i].FreeFor = c.duration()
		}
	}
	return page, c.err
}
