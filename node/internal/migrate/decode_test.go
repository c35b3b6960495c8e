package migrate

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"hash/crc32"
	"os"
	"strings"
	"testing"
	"time"

	"example.com/tenure/fsm"
)

// golden reads a hex dump from the tests of release 68f3dd0.
func golden(t testing.TB, name string) (b []byte) {
	dump, err := os.ReadFile("testdata/released/68f3dd0/" + name + "-v1.hex")
	check(t, err)
	for line := range strings.Lines(string(dump)) {
		digits, _, _ := strings.Cut(line[8:], "|")
		b, err = hex.AppendDecode(b, []byte(strings.ReplaceAll(digits, " ", "")))
		check(t, err)
	}
	return b
}

// commands.txt is what that release decodes from its golden entry, which has every form.
func TestGoldenEntry(t *testing.T) {
	entry, err := convertEntry(golden(t, "entry"))
	check(t, err)
	commands, err := fsm.DecodeEntry(entry)
	check(t, err)
	var got bytes.Buffer
	for _, c := range commands {
		s := c.Settings
		fmt.Fprintln(&got, int(c.Kind), c.Key, c.Owner, c.RequestID, c.Epoch, c.TTL, c.Evidence, c.Number, s.ClusterID, s.LargestTTL, s.ClearMarker, s.ResumeFloor)
	}
	if want, _ := os.ReadFile("testdata/released/68f3dd0/commands.txt"); got.String() != string(want) {
		t.Errorf("got\n%s\nwant\n%s", &got, want)
	}
}

func TestGoldenSnapshots(t *testing.T) {
	for _, name := range []string{"snapshot", "snapshot-empty"} {
		old := golden(t, name)
		state, err := convertState(old)
		check(t, err)
		if want := binary.LittleEndian.Uint64(old[len(old)-12:]); state.Checksum() != want {
			t.Errorf("%s: state checksum %x, want %x", name, state.Checksum(), want)
		}
	}
}

func TestSegmentEnds(t *testing.T) {
	d := original(t)(walNode)
	files, err := os.ReadDir(d.path(walName))
	check(t, err)
	segment, err := os.ReadFile(d.path(walName, files[0].Name()))
	check(t, err)
	var base uint64
	_, err = fmt.Sscanf(files[0].Name(), "%d-", &base)
	check(t, err)

	// Raft deleted entries at both ends.
	entries, err := readSegment(segment, segmentInfo{BaseIndex: base, MinIndex: base + 2, MaxIndex: base + 4, SealTime: time.Now()})
	if err != nil || len(entries) != 3 || entries[0].Index != base+2 {
		t.Errorf("truncated segment: %d entries, %v", len(entries), err)
	}

	// A crash left the sectors from cut on unwritten.
	before := 0
	for cut := sectorSize; cut < 20*sectorSize; cut += sectorSize {
		torn := append(segment[:cut:cut], make([]byte, 4*sectorSize)...)
		entries, err := readSegment(torn, segmentInfo{BaseIndex: base})
		if err != nil || len(entries) <= before {
			t.Errorf("torn at byte %d: %d entries, %v", cut, len(entries), err)
		}
		before = len(entries)
	}

	clear(segment[sectorSize : 2*sectorSize])
	if _, err := readSegment(segment, segmentInfo{BaseIndex: base}); err == nil {
		t.Error("a lost sector before committed batches was taken for a torn write")
	}
}

// The decoders must return on any input, without a panic.
func FuzzDecoders(f *testing.F) {
	for _, name := range []string{"entry", "snapshot"} {
		b := golden(f, name)
		f.Add(b[:len(b)-crc32.Size])
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		b = binary.LittleEndian.AppendUint32(bytes.Clone(b), crc32.Checksum(b, castagnoli))
		if entry, err := convertEntry(b); err == nil {
			check(t, fsm.CheckEntry(entry))
		}
		_, _ = convertState(b)
		_, _ = readSegment(b, segmentInfo{})
	})
}
