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
	if len(commands) == 0 || len(commands) > fsm.MaxCommands {
		return dst, false
	}
	first := &commands[0]
	if first.Kind != fsm.Renew || first.TTL < 0 || first.TTL%time.Millisecond != 0 {
		return dst, false
	}
	out := appendBare(append(dst, fsm.FirstVersion, 1), first.Owner)
	out = binary.AppendUvarint(append(out, renewByKey), uint64(len(commands)))
	out = binary.AppendUvarint(append(out, 0), uint64(first.TTL/time.Millisecond))
	for i := range commands {
		c := &commands[i]
		if c.Kind != fsm.Renew || c.Owner != first.Owner || c.TTL != first.TTL || c.Prune || c.Evidence != (fsm.Evidence{}) {
			return dst, false
		}
		out = binary.AppendUvarint(appendBare(out, c.Key), c.Epoch)
	}
	return binary.LittleEndian.AppendUint32(out, crc32.Checksum(out[len(dst):], castagnoli)), true
}

// decodeRenewals returns the commands of an entry that appendRenewals could have written, and
// otherwise nil. Their keys share one string.
func decodeRenewals(entry []byte) []fsm.Command {
	if fsm.CheckEntry(entry) != nil {
		return nil
	}
	c := cursor{data: entry[:len(entry)-crc32.Size]}
	version, owners, owner := c.byte(), c.uvarint(), c.take(c.uvarint())
	if version != fsm.FirstVersion || owners != 1 || c.byte() != renewByKey {
		return nil
	}
	count, place, ms := c.uvarint(), c.uvarint(), c.uvarint()
	if count == 0 || count > min(fsm.MaxCommands, uint64(len(c.rest()))) || place != 0 || ms > uint64(tenure.MaxTTL.Milliseconds()) {
		return nil
	}
	text, name := string(c.data), string(owner)
	commands := spare.Commands.Make(int(count))
	for i := range commands {
		renewal := &commands[i]
		size := len(c.take(c.uvarint()))
		renewal.Key = text[c.at-size : c.at]
		renewal.Epoch = c.uvarint()
		renewal.Kind = fsm.Renew
		renewal.Owner = name
		renewal.TTL = time.Duration(ms) * time.Millisecond
	}
	if c.err != nil || len(c.rest()) > 0 {
		return nil
	}
	return commands
}
