package history

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"slices"
	"time"
)

// A block holds every event of one stream with an index in (after, through].
type block struct {
	after, through uint64
	first, last    int64 // times of the first and the last entry covered, in Unix milliseconds; 0 if none
	events         []byte
}

// A stored block is a CRC-32C of the rest, the length of the events, the four numbers
// and the events.
const blockHeader = 4 + 4 + 4*8

var (
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
	// storedCauses lists the causes by their stored number. Only append to it.
	storedCauses = []Cause{Acquired, Released, Handover, Takeover, Expired, Forgotten}
)

func (b *block) size() int { return blockHeader + len(b.events) }

// add appends an event of the entry at b.through.
func (b *block) add(e *Event) {
	p := append(b.events, byte(slices.Index(storedCauses, e.Cause)))
	for _, n := range [...]uint64{b.through - b.after, uint64(b.last - b.first), e.From.Epoch, e.To.Epoch} {
		p = binary.AppendUvarint(p, n)
	}
	for _, text := range [...]string{e.Key, e.From.Owner, e.To.Owner, e.Reason} {
		p = append(binary.AppendUvarint(p, uint64(len(text))), text...)
	}
	b.events = p
}

// decode returns the events whose key starts with prefix, oldest first. It stops at
// a malformed event.
func (b *block) decode(prefix string) (events []Event) {
	wanted := []byte(prefix)
	if !bytes.Contains(b.events, wanted) {
		return nil
	}
	for p := b.events; len(p) > 0 && int(p[0]) < len(storedCauses); {
		cause := storedCauses[p[0]]
		p = p[1:]
		var numbers [4]uint64
		for i := range numbers {
			number, n := binary.Uvarint(p)
			if n <= 0 {
				return events
			}
			numbers[i], p = number, p[n:]
		}
		var texts [4][]byte
		for i := range texts {
			length, n := binary.Uvarint(p)
			if n <= 0 || length > uint64(len(p)-n) {
				return events
			}
			texts[i], p = p[n:][:length], p[n:][length:]
		}
		if bytes.HasPrefix(texts[0], wanted) {
			events = append(events, Event{
				Cause: cause, Index: b.after + numbers[0], Time: timeOf(b.first + int64(numbers[1])), Key: string(texts[0]),
				From: Tenure{string(texts[1]), numbers[2]}, To: Tenure{string(texts[2]), numbers[3]}, Reason: string(texts[3]),
			})
		}
	}
	return events
}

func timeOf(millis int64) time.Time {
	if millis == 0 {
		return time.Time{}
	}
	return time.UnixMilli(millis).UTC()
}

func (b *block) appendTo(p []byte) []byte {
	start := len(p)
	p = binary.LittleEndian.AppendUint32(append(p, 0, 0, 0, 0), uint32(len(b.events)))
	for _, n := range [...]uint64{b.after, b.through, uint64(b.first), uint64(b.last)} {
		p = binary.LittleEndian.AppendUint64(p, n)
	}
	p = append(p, b.events...)
	binary.LittleEndian.PutUint32(p[start:], crc32.Checksum(p[start+4:], castagnoli))
	return p
}

// parseBlocks returns the blocks before the first one that is torn or damaged.
func parseBlocks(p []byte) (blocks []block) {
	le := binary.LittleEndian
	for len(p) >= blockHeader {
		end := blockHeader + uint64(le.Uint32(p[4:]))
		if end > uint64(len(p)) || le.Uint32(p) != crc32.Checksum(p[4:end], castagnoli) {
			break
		}
		blocks = append(blocks, block{le.Uint64(p[8:]), le.Uint64(p[16:]), int64(le.Uint64(p[24:])), int64(le.Uint64(p[32:])), p[blockHeader:end]})
		p = p[end:]
	}
	return blocks
}
