package wire

import (
	"encoding/binary"
	"hash/crc32"
	"time"

	"example.com/tenure"
	"example.com/tenure/fsm"
	"example.com/tenure/internal/spare"
)

// Nearly all commands are renewals that share their request's owner and TTL. This file writes
// and reads such a request in one pass. The bytes are those of [fsm.AppendEntry], which handles
// all other requests, so the other end may use either:
//
//	version=1 owners=1 owner form=4 count owner=0 ttl (key epoch)*count crc
const renewByKey = 4

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// appendRenewals appends the entry of the commands, if they are such renewals.
func appendRenewals(dst []byte, commands []fsm.Command) ([]byte, bool) {
	if len(commands) == 0 || commands[0].Kind != fsm.Renew {
		return dst, false
	}
	first := &commands[0]
	out, ok := appendRenewalsHead(dst, first.Owner, first.TTL, len(commands))
	if !ok {
		return dst, false
	}
	for i := range commands {
		c := &commands[i]
		if c.Kind != fsm.Renew || c.Owner != first.Owner || c.TTL != first.TTL || c.Prune || c.Evidence != (fsm.Evidence{}) {
			return dst, false
		}
		out = binary.AppendUvarint(appendBare(out, c.Key), c.Epoch)
	}
	return appendChecksum(out, len(dst)), true
}

// AppendRenewRequest is [AppendLeaseRequest] for renewals that have no commands yet. It returns
// false unless they share one valid TTL and fit into one request.
func AppendRenewRequest(dst []byte, req tenure.RenewRequest) ([]byte, bool) {
	if len(req.Renewals) == 0 {
		return dst, false
	}
	ttl := req.Renewals[0].TTL
	buffer := Buffer(len(req.Renewals))
	defer spare.Bytes.Free(buffer)
	entry, ok := appendRenewalsHead(buffer, req.Owner, ttl, len(req.Renewals))
	if !ok {
		return dst, false
	}
	for _, r := range req.Renewals {
		if r.TTL != ttl {
			return dst, false
		}
		entry = binary.AppendUvarint(appendBare(entry, r.Key), r.Epoch)
	}
	out, err := appendLeaseEntry(dst, appendChecksum(entry, 0), len(req.Renewals), nil)
	return out, err == nil
}

// Buffer returns an empty slice from [spare.Bytes], which a typical request of that many commands fits.
func Buffer(commands int) []byte { return spare.Bytes.Make(roomFor(commands))[:0] }

// appendRenewalsHead appends everything before the first key, if the encoding can express it.
func appendRenewalsHead(dst []byte, owner string, ttl time.Duration, count int) ([]byte, bool) {
	if count > fsm.MaxCommands || ttl < 0 || ttl%time.Millisecond != 0 {
		return dst, false
	}
	dst = appendBare(append(dst, fsm.FirstVersion, 1), owner)
	dst = binary.AppendUvarint(append(dst, renewByKey), uint64(count))
	return binary.AppendUvarint(append(dst, 0), uint64(ttl/time.Millisecond)), true
}

// appendChecksum ends the entry that begins at start.
func appendChecksum(out []byte, start int) []byte {
	return binary.LittleEndian.AppendUint32(out, crc32.Checksum(out[start:], castagnoli))
}

// renewalsReader reads an entry that appendRenewals could have written.
type renewalsReader struct {
	cursor // at the first key
	owner  string
	ttl    time.Duration
	count  int
}

// open reads everything before the first key. It returns false for any other kind of entry.
func (r *renewalsReader) open(entry []byte) bool {
	if fsm.CheckEntry(entry) != nil {
		return false
	}
	r.data = entry[:len(entry)-crc32.Size]
	version, owners, owner := r.byte(), r.uvarint(), r.take(r.uvarint())
	if version != fsm.FirstVersion || owners != 1 || r.byte() != renewByKey {
		return false
	}
	count, place, ms := r.uvarint(), r.uvarint(), r.uvarint()
	if count == 0 || count > min(fsm.MaxCommands, uint64(len(r.rest()))) || place != 0 || ms > uint64(tenure.MaxTTL.Milliseconds()) {
		return false
	}
	r.owner = string(owner)
	r.ttl = time.Duration(ms) * time.Millisecond
	r.count = int(count)
	return true
}

// complete reports whether the renewals that were read are well formed and fill the entry.
func (r *renewalsReader) complete() bool { return r.err == nil && len(r.rest()) == 0 }

// peekRenewals is [fsm.Peek] for such an entry. The count is 0 for any other.
func peekRenewals(entry []byte) (first fsm.Command, count int) {
	var r renewalsReader
	if !r.open(entry) {
		return first, 0
	}
	first = fsm.Command{Kind: fsm.Renew, Owner: r.owner, TTL: r.ttl}
	first.Key = string(r.take(r.uvarint()))
	first.Epoch = r.uvarint()
	for range r.count - 1 {
		r.take(r.uvarint())
		r.uvarint()
	}
	if !r.complete() {
		return fsm.Command{}, 0
	}
	return first, r.count
}

// decodeRenewals returns the commands of an entry that appendRenewals could have written, and
// otherwise nil. Their keys share one string.
func decodeRenewals(entry []byte) []fsm.Command {
	var r renewalsReader
	if !r.open(entry) {
		return nil
	}
	text := string(r.data)
	commands := spare.Commands.Make(r.count)
	for i := range commands {
		renewal := &commands[i]
		size := len(r.take(r.uvarint()))
		renewal.Key = text[r.at-size : r.at]
		renewal.Epoch = r.uvarint()
		renewal.Kind = fsm.Renew
		renewal.Owner = r.owner
		renewal.TTL = r.ttl
	}
	if !r.complete() {
		return nil
	}
	return commands
}

// AppendBriefAnswer is [AppendLeaseAnswer] for a request with [FlagBrief]. If each command is a
// renewal that extended its own tenure by the TTL that it asked for, the response is one byte.
func AppendBriefAnswer(dst []byte, commands []fsm.Command, results []tenure.Result) []byte {
	for i := range commands {
		if !renewedAsAsked(&commands[i], &results[i]) {
			return AppendLeaseAnswer(dst, commands, results)
		}
	}
	return AppendAllRenewed(dst)
}

// AppendAllRenewed appends the one byte of [AppendBriefAnswer].
func AppendAllRenewed(dst []byte) []byte { return append(dst, answerRenewed) }

func renewedAsAsked(c *fsm.Command, r *tenure.Result) bool {
	if c.Kind != fsm.Renew || r.Err != nil || r.Grant.TTL != c.TTL {
		return false
	}
	record := &r.Grant.Record
	return record.Held && record.Epoch == c.Epoch && record.Key == c.Key && record.Owner == c.Owner
}

// AllRenewed reports whether a response is the one byte of [AppendBriefAnswer].
func AllRenewed(answer []byte) bool { return len(answer) == 1 && answer[0] == answerRenewed }
