package durable

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"
	"time"
)

// A lineage is the part of a head that ties the log to its history. It is zero in a key
// without history. Its fields and those of the types below are stored in this order.
type lineage struct {
	Since    int64    // the time of the state in the snapshot, in Unix nanoseconds
	Writer   uint64   // the epoch of that state's bookmark
	Past     upload   // the newest chapter; zero if there is none
	Restored bookmark // the point that a restore brought back to start this log
	Restores bool     // whether Restored is set
}

func (h head) hasHistory() bool { return h.lineage.Since != 0 }

// withHistory starts the history with the log's current state, unless it has started.
func (h head) withHistory(now time.Time) head {
	if !h.hasHistory() {
		h.lineage = lineage{Since: now.UnixNano(), Writer: h.snapshot.epoch}
	}
	return h
}

// A bookmark identifies a state by its last record and the epoch that wrote it.
type bookmark struct{ Epoch, Seq uint64 }

func (b bookmark) String() string { return fmt.Sprintf("%d-%d", b.Epoch, b.Seq) }

func (b bookmark) compare(c bookmark) int {
	return cmp.Or(cmp.Compare(b.Epoch, c.Epoch), cmp.Compare(b.Seq, c.Seq))
}

// A chapter is a log that a checkpoint or a restore has replaced, or the live log.
type chapter struct {
	id       upload // zero for the live log
	head     head
	segments []entry // from head.first on
	earlier  []span  // all earlier chapters, oldest first
	losses
}

// The losses of a chapter are the damage that its log had when it was replaced.
type losses struct {
	Segments bool // writes after the last entry
	Parts    bool // of the snapshot
}

// An entry describes a segment of a chapter.
type entry struct {
	FirstSeq, LastSeq uint64
	Time              int64  // 0 if the segment is as old as the log's start
	Pack, Start, End  uint32 // where its payload is
}

// A span summarizes consecutive chapters, so that a search can skip them. Like the bits of
// a counter, two spans of equal length merge: n chapters need about log2(n) spans.
type span struct {
	Newest           upload
	Chapters, First  uint64 // their count, and the number of their first segment
	MinTime, MaxTime int64
	Low, High        bookmark
}

// unknownSpan covers the history before a log when the newest chapter has not been read.
func (h head) unknownSpan() []span {
	if h.lineage.Past == (upload{}) {
		return nil
	}
	return []span{{h.lineage.Past, 1, 0, math.MinInt64, h.lineage.Since, bookmark{}, bookmark{h.lineage.Past.Epoch, math.MaxUint64}}}
}

func (s span) merge(later span) span {
	s.Newest, s.Chapters, s.First = later.Newest, s.Chapters+later.Chapters, min(s.First, later.First)
	s.MinTime, s.MaxTime = min(s.MinTime, later.MinTime), max(s.MaxTime, later.MaxTime)
	if later.Low.compare(s.Low) < 0 {
		s.Low = later.Low
	}
	if later.High.compare(s.High) > 0 {
		s.High = later.High
	}
	return s
}

// spans returns the spans of c and all earlier chapters.
func (c *chapter) spans() []span {
	own := span{MinTime: math.MaxInt64, MaxTime: math.MinInt64, Low: bookmark{math.MaxUint64, 0}}
	for _, m := range c.moments() {
		own = own.merge(span{MinTime: m.time, MaxTime: m.time, Low: m.bookmark, High: m.bookmark})
	}
	own.Newest, own.Chapters, own.First = c.id, 1, c.head.first
	spans := c.earlier
	for n := len(spans) - 1; n >= 0 && spans[n].Chapters == own.Chapters; n-- {
		own, spans = spans[n].merge(own), spans[:n]
	}
	return append(slices.Clip(spans), own)
}

// A moment is a state that a key had: a chapter's snapshot and its segments before end.
type moment struct {
	bookmark
	time    int64
	chapter *chapter
	end     uint64
	lost    bool // the state is unknown, because the log was damaged
	first   bool // in its chapter
}

// moments returns the chapter's states, oldest first.
func (c *chapter) moments() (all []moment) {
	h := c.head
	last := moment{bookmark: bookmark{h.lineage.Writer, h.snapshot.seq}, time: h.lineage.Since, chapter: c, end: h.first, lost: h.lost(), first: true}
	for _, e := range c.segments {
		// The key never had the state before a segment without a time, or within a segment.
		if e.Time != 0 && e.FirstSeq > last.Seq {
			all, last.first = append(all, last), false
		}
		last.bookmark, last.time = bookmark{h.segment(last.end).epoch, e.LastSeq}, cmp.Or(e.Time, h.lineage.Since)
		last.end++
	}
	all = append(all, last)
	if c.losses.Segments && !last.lost {
		last.time, last.lost = last.time+1, true
		all = append(all, last)
	}
	return all
}

// An indexHeader starts an index. The spans, the entries and the head follow.
type indexHeader struct {
	Losses          losses
	Spans, Segments uint32
}

func (c *chapter) encode(keyID string) []byte {
	data, _ := binary.Append(nil, binary.BigEndian, indexHeader{c.losses, uint32(len(c.earlier)), uint32(len(c.segments))}) // cannot fail for these types
	data, _ = binary.Append(data, binary.BigEndian, c.earlier)
	data, _ = binary.Append(data, binary.BigEndian, c.segments)
	return append(data, encodeHead(keyID, c.head)...)
}

func decodeChapter(keyID string, id upload, data []byte) (*chapter, error) {
	invalid := damagedError(keyID+"/"+pastObject{indexKind, id, 0}.name(), "invalid content")
	var header indexHeader
	n, err := binary.Decode(data, binary.BigEndian, &header)
	if err != nil || int64(header.Spans)*int64(binary.Size(span{}))+int64(header.Segments)*int64(binary.Size(entry{})) > int64(len(data)-n) {
		return nil, invalid
	}
	c := &chapter{id: id, losses: header.Losses, earlier: make([]span, header.Spans), segments: make([]entry, header.Segments)}
	spanBytes, _ := binary.Decode(data[n:], binary.BigEndian, c.earlier) // the length was checked
	entryBytes, _ := binary.Decode(data[n+spanBytes:], binary.BigEndian, c.segments)
	if slices.ContainsFunc(c.earlier, func(s span) bool { return s.Newest.compare(id) >= 0 }) {
		return nil, invalid
	}
	c.head, err = decodeHead(keyID, data[n+spanBytes+entryBytes:])
	return c, err
}

// putIndex stores the index in parts of partBytes and a shorter last one. Part 0 comes last.
func (k keyStore) putIndex(ctx context.Context, c *chapter) error {
	data := c.encode(k.id)
	for n := len(data) / partBytes; n >= 0; n-- {
		if err := k.putPast(ctx, pastObject{indexKind, c.id, uint64(n)}, data[n*partBytes:]); err != nil {
			return err
		}
		data = data[:n*partBytes]
	}
	return nil
}

// readChapter returns nil if the chapter is absent, which usually means that it has expired.
func (k keyStore) readChapter(ctx context.Context, id upload) (*chapter, error) {
	var data []byte
	for n := 0; len(data) == n*partBytes; n++ {
		part, err := k.getPast(ctx, pastObject{indexKind, id, uint64(n)})
		if errors.As(err, new(missingError)) {
			return nil, nil
		}
		if err != nil {
			return nil, err
		}
		data = append(data, part...)
	}
	return decodeChapter(k.id, id, data)
}

// A search walks through a key's chapters from the newest to the oldest.
type search struct {
	keyStore
	wanted func(span) bool // whether the span can hold a chapter of interest; nil for all
}

// from yields c, and then the earlier chapters that are wanted. It ends at an absent one.
func (s *search) from(ctx context.Context, c *chapter) iter.Seq2[*chapter, error] {
	return func(yield func(*chapter, error) bool) {
		for c != nil && yield(c, nil) {
			n := len(c.earlier) - 1
			for n >= 0 && c.id != (upload{}) && s.wanted != nil && !s.wanted(c.earlier[n]) { // the live log has no summary
				n--
			}
			if n < 0 {
				return
			}
			var err error
			if c, err = s.readChapter(ctx, c.earlier[n].Newest); err != nil {
				yield(nil, err)
				return
			}
		}
	}
}

// liveChapter returns the live log as a chapter, without its segments.
func liveChapter(h head) *chapter { return &chapter{head: h, earlier: h.unknownSpan()} }

// lostChapter stands in for the live log of a key whose head is damaged. It continues the
// newest chapter in the attic, and has seal 0. It is nil if the key has no chapter.
func (k keyStore) lostChapter(ctx context.Context) (*chapter, error) {
	var ids []upload
	_, err := k.listPast(ctx, func(p pastObject) bool {
		if p.kind == indexKind && p.part == 0 {
			ids = append(ids, p.upload)
		}
		return false
	})
	if err != nil {
		return nil, err
	}
	slices.SortFunc(ids, upload.compare)
	for _, id := range slices.Backward(ids) {
		newest, err := k.readChapter(ctx, id)
		if err != nil && !errors.Is(err, ErrDamaged) {
			return nil, err
		}
		if err == nil && newest != nil {
			h, all := newest.head, newest.moments()
			last := all[len(all)-1]
			h.seal, h.snapshot.seq, h.lineage = 0, last.Seq, lineage{Since: last.time + 1, Writer: last.Epoch, Past: id}
			return liveChapter(h), nil
		}
	}
	return nil, nil
}
