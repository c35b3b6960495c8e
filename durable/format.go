package durable

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"hash/crc32"
	"strconv"
	"strings"
)

// MaxRecordBytes is the size limit of a record.
const MaxRecordBytes = 4 << 20

const (
	magic         = "TNDL"
	formatVersion = 1
	recordVersion = 2 // of the heads that describe the store; 0.2.0 skips them
	timedVersion  = 4 // of a head with history: the nonce, the lineage, and a head of version 1 or 3

	// compressedVersion is that of a compressed object. It is also that of a head like version 4
	// whose history may have such objects, so that 0.4.0 leaves the key alone.
	compressedVersion = 5

	prefixBytes = len(magic) + 4
	nonceBytes  = 16
	lengthBytes = 4       // before each record of a segment
	partBytes   = 4 << 20 // of a snapshot part
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// keyID returns a name for the key that is safe in any backend.
func keyID(key string) string {
	sum := sha256.Sum256([]byte(key))
	return hex.EncodeToString(sum[:])
}

// An object identifies a segment or one part of a snapshot.
type object struct {
	epoch, number, part uint64
	snapshot            bool
	incomplete          bool // the remains of an interrupted Put
}

func (s snapshot) part(n uint64) object {
	s = s.layerOf(n)
	return object{epoch: s.epoch, number: s.number, part: n, snapshot: true}
}

func (o object) name() string {
	if o.snapshot {
		return fmt.Sprintf("snap-%d-%d-%d", o.epoch, o.number, o.part)
	}
	name := strconv.AppendUint(append(make([]byte, 0, 48), "log-"...), o.epoch, 10) // every append needs one
	return string(strconv.AppendUint(append(name, '-'), o.number, 10))
}

// parseObject reports false for a name that this package does not write.
func parseObject(name string) (object, bool) {
	name, _, incomplete := strings.Cut(name, ".")
	fields := strings.SplitN(name, "-", 4)
	var n [3]uint64
	for i, field := range fields[1:] {
		n[i], _ = strconv.ParseUint(field, 10, 64) // a bad number fails the comparison below
	}
	o := object{epoch: n[0], number: n[1], part: n[2], snapshot: fields[0] == "snap", incomplete: incomplete}
	return o, o.name() == name
}

// frame adds the magic, the version and a checksum to a payload. The checksum also
// covers the path, so an object under the wrong name counts as damaged.
func frame(path string, payload []byte) []byte { return frameAs(formatVersion, path, payload) }

func frameAs(version uint32, path string, payload []byte) []byte {
	data := append(make([]byte, 0, len(path)+prefixBytes+len(payload)+crc32.Size), path...)
	data = append(binary.BigEndian.AppendUint32(append(data, magic...), version), payload...)
	return binary.BigEndian.AppendUint32(data, crc32.Checksum(data, castagnoli))[len(path):]
}

func unframe(path string, data []byte) ([]byte, error) { return unframeAs(formatVersion, path, data) }

// versionOf returns the version that a frame claims to have, or 0.
func versionOf(data []byte) uint32 {
	if len(data) < prefixBytes {
		return 0
	}
	return binary.BigEndian.Uint32(data[len(magic):])
}

func unframeAs(version uint32, path string, data []byte) ([]byte, error) {
	end := len(data) - crc32.Size
	if end < prefixBytes || string(data[:len(magic)]) != magic {
		return nil, damagedError(path, "invalid header")
	}
	if binary.BigEndian.Uint32(data[end:]) != checksum(path, data[:end]) {
		return nil, damagedError(path, "checksum mismatch")
	}
	if v := binary.BigEndian.Uint32(data[len(magic):]); v != version {
		return nil, fmt.Errorf("%w: %s has version %d and this program reads version %d; upgrade it", ErrUnknownFormat, path, v, version)
	}
	return data[prefixBytes:end], nil
}

func checksum(path string, data []byte) uint32 {
	return crc32.Update(crc32.Checksum([]byte(path), castagnoli), castagnoli, data)
}

// fields lists the head's numbers in their stored order.
func (h *head) fields() []*uint64 {
	s := &h.snapshot
	fields := []*uint64{&h.seal, &h.tail, &h.first, &s.epoch, &s.number, &s.parts, &s.seq}
	for i := range h.runs {
		fields = append(fields, &h.runs[i].epoch, &h.runs[i].end)
	}
	return fields
}

// encodeHead returns different bytes on every call, so that a version derived from
// the content, such as an ETag, never repeats.
func encodeHead(id string, h head) []byte {
	payload := make([]byte, nonceBytes)
	rand.Read(payload)
	for _, field := range h.fields() {
		payload = binary.BigEndian.AppendUint64(payload, *field)
	}
	data := frameHead(id+"/head", payload, h.snapshot.bases)
	if !h.hasHistory() {
		return data
	}
	// The nonce comes first in every version, because a backend may compare only that much.
	payload, _ = binary.Append(payload[:nonceBytes], binary.BigEndian, h.lineage) // cannot fail for this type
	version := uint32(timedVersion)
	if h.compressed {
		version = compressedVersion
	}
	return frameAs(version, id+"/head", append(payload, data...))
}

func decodeHead(id string, data []byte) (head, error) {
	version := versionOf(data)
	if version != timedVersion && version != compressedVersion {
		return decodePlainHead(id, data)
	}
	payload, err := unframeAs(version, id+"/head", data)
	if err != nil {
		return head{}, err
	}
	var l lineage
	payload = payload[min(nonceBytes, len(payload)):]
	n, err := binary.Decode(payload, binary.BigEndian, &l)
	if err != nil || l.Since == 0 {
		return head{}, damagedError(id+"/head", "invalid history")
	}
	h, err := decodePlainHead(id, payload[n:])
	h.lineage = l
	h.compressed = version == compressedVersion
	return h, err
}

func decodePlainHead(id string, data []byte) (head, error) {
	const fixedBytes, runBytes = nonceBytes + 7*8, 2 * 8
	path := id + "/head"
	payload, bases, err := unframeHead(path, data)
	if err != nil {
		return head{}, err
	}
	if len(payload) < fixedBytes || (len(payload)-fixedBytes)%runBytes != 0 {
		return head{}, damagedError(path, "invalid length")
	}
	h := head{snapshot: snapshot{bases: bases}, runs: make([]run, (len(payload)-fixedBytes)/runBytes)}
	for i, field := range h.fields() {
		*field = binary.BigEndian.Uint64(payload[nonceBytes+8*i:])
	}
	return h, nil
}

// A segment holds one or more records, numbered from firstSeq.
type segment struct {
	firstSeq uint64
	records  [][]byte
	time     int64 // of its write, in Unix nanoseconds; 0 unless the key records history
}

func (s segment) lastSeq() uint64 { return s.firstSeq + uint64(len(s.records)) - 1 }

func (s segment) maxBytes() int {
	size := 3 * 8
	for _, record := range s.records {
		size += lengthBytes + len(record)
	}
	return size
}

// frameSegment is frame and encodeSegment with one buffer.
func frameSegment(id, name string, s segment) []byte {
	path := len(id) + 1 + len(name)
	data := append(append(append(make([]byte, 0, path+prefixBytes+s.maxBytes()+crc32.Size), id...), '/'), name...)
	data = appendSegment(binary.BigEndian.AppendUint32(append(data, magic...), formatVersion), s)
	return binary.BigEndian.AppendUint32(data, crc32.Checksum(data, castagnoli))[path:]
}

func encodeSegment(s segment) []byte { return appendSegment(make([]byte, 0, s.maxBytes()), s) }

func appendSegment(payload []byte, s segment) []byte {
	if s.time != 0 { // eight zero bytes announce the time, because no record has number 0
		payload = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(payload, 0), uint64(s.time))
	}
	payload = binary.BigEndian.AppendUint64(payload, s.firstSeq)
	for _, record := range s.records {
		payload = append(binary.BigEndian.AppendUint32(payload, uint32(len(record))), record...)
	}
	return payload
}

func decodeSegment(path string, payload []byte) (segment, error) {
	var s segment
	if len(payload) > 16 && binary.BigEndian.Uint64(payload) == 0 {
		if s.time = int64(binary.BigEndian.Uint64(payload[8:])); s.time != 0 {
			payload = payload[16:]
		}
	}
	if len(payload) <= 8 {
		return segment{}, damagedError(path, "no records")
	}
	s.firstSeq = binary.BigEndian.Uint64(payload)
	for rest := payload[8:]; len(rest) > 0; {
		if len(rest) < lengthBytes || int64(binary.BigEndian.Uint32(rest)) > int64(len(rest)-lengthBytes) {
			return segment{}, damagedError(path, "truncated record")
		}
		end := lengthBytes + binary.BigEndian.Uint32(rest)
		s.records, rest = append(s.records, rest[lengthBytes:end:end]), rest[end:]
	}
	return s, nil
}
