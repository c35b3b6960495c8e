package fsm

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/iotest"
	"time"
)

// TestSnapshotGoldenBytes pins the format: what nodes have on their disks must
// stay readable.
func TestSnapshotGoldenBytes(t *testing.T) {
	golden(t, "snapshot-v1", snapshotBytes(t, newBusyState(t)))
	golden(t, "snapshot-empty-v1", snapshotBytes(t, New()))
}

// TestRestoreGivesWhatWas restores a state with every part in use, byte by
// byte, and goes on with both.
func TestRestoreGivesWhatWas(t *testing.T) {
	s := newBusyState(t)
	restored, err := Restore(iotest.OneByteReader(bytes.NewReader(snapshotBytes(t, s))), WithSeed(3, 4))
	if err != nil {
		t.Fatal(err)
	}
	audit(t, restored)
	if restored.Index() != s.Index() || restored.Checksum() != s.Checksum() {
		t.Errorf("index %d, checksum %x; want %d, %x", restored.Index(), restored.Checksum(), s.Index(), s.Checksum())
	}
	if number, window := restored.MarkerWindow(); number != 1<<40 || window != time.Minute {
		t.Errorf("marker %d with window %v", number, window)
	}
	commands := []Command{
		{Kind: Renew, Key: "tenant-1", Owner: "r3/ef56", Epoch: 1<<40 + 1, TTL: time.Minute},
		{Kind: Acquire, Key: "tenant-2", Owner: "r2/cd34", RequestID: "q2", TTL: time.Second},
		{Kind: Acquire, Key: "new", Owner: "r2/cd34", RequestID: "q2", TTL: time.Second},
	}
	got, want := mustApply(t, restored, 99, commands), mustApply(t, s, 99, commands)
	if fmt.Sprint(got) != fmt.Sprint(want) || restored.Checksum() != s.Checksum() {
		t.Errorf("after a restore\n%+v\nwithout\n%+v", got, want)
	}
}

// TestSnapshotWhileApplying writes snapshots on other goroutines while the
// state goes on: each is what the state was when it was taken.
func TestSnapshotWhileApplying(t *testing.T) {
	s := New()
	mustApply(t, s, 1, []Command{{Kind: Cluster, Settings: Settings{ClusterID: "c", LargestTTL: time.Hour}}})
	type outcome struct {
		round int
		want  uint64
		bytes []byte
		err   error
	}
	outcomes := make(chan outcome)
	const rounds = 20
	for round := range rounds {
		var commands []Command
		for i := range 700 {
			key, owner := fmt.Sprintf("tenant-%d", i), fmt.Sprintf("owner-%d", i%7+round)
			commands = append(commands,
				Command{Kind: Acquire, Key: key, Owner: owner, RequestID: strings.Repeat("r", round%5+1), TTL: time.Second},
				Command{Kind: Renew, Key: key, Owner: owner, Epoch: uint64(round + 1), TTL: 2 * time.Second})
			if i%3 == 0 {
				commands = append(commands, Command{Kind: Forget, Key: key, Owner: owner, Epoch: uint64(round + 1)})
			}
			commands = append(commands, Command{Kind: Release, Key: key, Owner: owner, Epoch: uint64(round + 1)})
		}
		mustApply(t, s, uint64(round+2), commands)
		sn, want := s.Snapshot(), s.Checksum()
		go func() {
			var buffer bytes.Buffer
			_, err := sn.WriteTo(&buffer)
			sn.Release()
			outcomes <- outcome{round, want, buffer.Bytes(), err}
		}()
	}
	for range rounds {
		o := <-outcomes
		restored, err := Restore(bytes.NewReader(o.bytes))
		if o.err != nil || err != nil {
			t.Fatalf("round %d: %v, %v", o.round, o.err, err)
		}
		if restored.Checksum() != o.want || restored.Index() != uint64(o.round+2) {
			t.Fatalf("round %d: checksum %x at index %d, want %x", o.round, restored.Checksum(), restored.Index(), o.want)
		}
	}
	audit(t, s)
}

// TestRestoreFindsFlippedBits flips each bit of a snapshot.
func TestRestoreFindsFlippedBits(t *testing.T) {
	snapshot := snapshotBytes(t, newBusyState(t))
	for bit := range len(snapshot) * 8 {
		snapshot[bit/8] ^= 1 << (bit % 8)
		if s, err := Restore(bytes.NewReader(snapshot)); err == nil || s != nil {
			t.Fatalf("bit %d was not missed", bit)
		}
		snapshot[bit/8] ^= 1 << (bit % 8)
	}
}

// TestRestoreFindsWhatIsMissing cuts a snapshot off at each byte, and goes on
// behind its end.
func TestRestoreFindsWhatIsMissing(t *testing.T) {
	snapshot := snapshotBytes(t, newBusyState(t))
	for n := range snapshot {
		if _, err := Restore(bytes.NewReader(snapshot[:n])); !errors.Is(err, ErrMalformed) {
			t.Fatalf("cut off after %d bytes: %v", n, err)
		}
	}
	if _, err := Restore(bytes.NewReader(append(snapshot, 0))); !errors.Is(err, ErrMalformed) {
		t.Fatalf("with a byte too many: %v", err)
	}
	broken := errors.New("the disk is broken")
	reader := io.MultiReader(bytes.NewReader(snapshot[:40]), iotest.ErrReader(broken))
	if _, err := Restore(reader); !errors.Is(err, broken) {
		t.Fatalf("read error: %v", err)
	}
}

// TestRestoreRefuses has snapshots with the right checksum of bytes, each with
// one thing wrong.
func TestRestoreRefuses(t *testing.T) {
	bootstrapped := globals{version: FirstVersion, clusterID: "c1", largest: time.Hour, index: 9, serials: 5, floor: 1}
	numbers := func(e epochs) (out string) {
		for _, number := range e.numbers() {
			out += string(binary.AppendUvarint(nil, *number))
		}
		return out
	}
	const names, grant = "\x01\x01k\x00\x01o\x01r", "\x01\xd0\x0f"
	fine := numbers(epochs{epoch: 2, forgotten: 1, serial: 3})
	record := names + fine + grant
	for _, c := range []struct {
		what    string
		globals globals
		records string
		want    string
	}{
		{"no cluster that has granted", globals{serials: 1}, "", "without an id"},
		{"a record of no cluster", globals{}, names + fine + "\x00", "tenure 3 of 0"},
		{"a cluster id too long", globals{clusterID: strings.Repeat("c", 65), largest: time.Hour}, "", "at most 64"},
		{"a bad cluster id", globals{clusterID: "\n", largest: time.Hour}, "", "cluster id"},
		{"no largest ttl", globals{clusterID: "c"}, "", "largest ttl"},
		{"a largest ttl too large", globals{clusterID: "c", largest: 25 * time.Hour}, "", "at most 24h"},
		{"a floor too high", globals{clusterID: "c", largest: time.Hour, floor: 1 << 63}, "", "floor"},
		{"a marker of no restore", globals{clusterID: "c", largest: time.Hour, marked: true}, "", "epoch base 0"},
		{"a window of no restore", globals{clusterID: "c", largest: time.Hour, window: time.Hour}, "", "epoch base 0"},
		{"a tenure beside the marker", globals{clusterID: "c1", largest: time.Hour, index: 9, serials: 5, base: 1, marked: true}, record, "beside the restore marker"},
		{"a slot too high", bootstrapped, "\x81\x80\x80\x20\x01k", "slot"},
		{"an empty key", bootstrapped, "\x01\x00\x00\x01o\x01r" + fine + grant, "invalid key"},
		{"a key too long", bootstrapped, "\x01\x81\x04", "at most 512"},
		{"epoch 0", bootstrapped, names + numbers(epochs{serial: 3}) + grant, "invalid epoch"},
		{"forgotten above its epoch", bootstrapped, names + numbers(epochs{epoch: 2, forgotten: 3, serial: 3}) + grant, "forgotten epoch"},
		{"an owner to come", bootstrapped, "\x01\x01k\x01", "owner 1 of 0"},
		{"an owner twice", bootstrapped, record + "\x01\x01l\x01\x01o", "listed twice"},
		{"a bad owner", bootstrapped, "\x01\x01k\x00\x01\n\x01r" + fine + grant, "invalid owner"},
		{"a bad request id", bootstrapped, "\x01\x01k\x00\x01o\x01\n" + fine + grant, "invalid request_id"},
		{"tenure 0", bootstrapped, names + numbers(epochs{epoch: 2}) + grant, "tenure 0 of 5"},
		{"a tenure to come", bootstrapped, names + numbers(epochs{epoch: 2, serial: 6}) + grant, "tenure 6 of 5"},
		{"a grant before entry 0", bootstrapped, names + fine + "\x0b\xd0\x0f", "grant index"},
		{"a grant at entry 0", bootstrapped, names + fine + "\x0a\xd0\x0f", "grant index 0"},
		{"a ttl of 0", bootstrapped, names + fine + "\x01\x00", "ttl 0s"},
		{"a ttl too small", bootstrapped, names + fine + "\x01\xc6\x01", "at least 100ms"},
		{"a ttl too large", bootstrapped, names + fine + "\x01\x82\xba\xb7\x03", "at most 1h0m0s"},
		{"a key twice", bootstrapped, record + "\x01\x01k\x00\x01r" + fine + grant, "second record"},
	} {
		c.globals.version = FirstVersion
		out := append(c.globals.appendGlobals(nil), c.records...)
		if _, err := Restore(bytes.NewReader(sealed(append(out, make([]byte, 9)...)...))); !errors.Is(err, ErrMalformed) || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v", c.what, err)
		}
	}
	snapshot := append(bootstrapped.appendGlobals(nil), record...)
	if _, err := Restore(bytes.NewReader(resealed(append(snapshot, make([]byte, 13)...)))); err != nil {
		t.Errorf("the record that those differ from is fine: %v", err)
	}
}

// TestRestoreTellsVersionsAndStatesApart: the checksum of the state is not that
// of the file.
func TestRestoreTellsVersionsAndStatesApart(t *testing.T) {
	snapshot := snapshotBytes(t, newBusyState(t))
	for what, c := range map[string]struct {
		at   int
		want error
	}{"no snapshot": {0, ErrChecksum}, "a version to come": {len(magic), ErrUnknown}, "another state": {len(snapshot) - 8, ErrChecksum}} {
		changed := bytes.Clone(snapshot)
		changed[c.at] += newestVersion
		if _, err := Restore(bytes.NewReader(sealed(changed[:len(changed)-4]...))); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", what, err, c.want)
		}
	}
}

// TestSnapshotWriteErrors: a full disk is told, and nothing is written behind
// its back.
func TestSnapshotWriteErrors(t *testing.T) {
	sn := newBusyState(t).Snapshot()
	full := errors.New("no space left")
	w := &failingWriter{err: full}
	if n, err := sn.WriteTo(w); !errors.Is(err, full) || n != 0 || w.calls != 1 {
		t.Errorf("%d bytes in %d calls, %v", n, w.calls, err)
	}
	var again bytes.Buffer
	if _, err := sn.WriteTo(&again); err != nil {
		t.Errorf("the second try: %v", err)
	}
	sn.Release()
	if _, err := sn.WriteTo(&again); err == nil {
		t.Errorf("a released snapshot was written")
	}
}

type failingWriter struct {
	calls int
	err   error
}

func (w *failingWriter) Write([]byte) (int, error) {
	w.calls++
	return 0, w.err
}

// resealed returns a snapshot with both checksums made right, as far as it can
// be read.
func resealed(snapshot []byte) []byte {
	if len(snapshot) < 12 {
		return snapshot
	}
	out := bytes.Clone(snapshot)
	body := out[:len(out)-12]
	in := &restoring{source: newSource(bytes.NewReader(out)), state: New()}
	_ = in.readAll() // it fails at the checksums at the latest
	return sealed(binary.LittleEndian.AppendUint64(body, in.state.Checksum())...)
}

// The test helpers here look at a state from the inside: what it keeps up to
// date command by command must equal what is counted anew.

type failer interface {
	Helper()
	Fatalf(format string, args ...any)
}

// audit counts a state anew and compares, and sends it through a snapshot.
func audit(t failer, s *State) {
	t.Helper()
	if s.fault != nil {
		t.Fatalf("the state is unusable: %v", s.fault)
	}
	auditRecords(t, s)
	auditOwners(t, s)
	auditSnapshot(t, s)
}

func auditRecords(t failer, s *State) {
	t.Helper()
	var sum uint64
	count, held := 0, 0
	for slot := range s.Slots() {
		if used := s.slots.used[slot/pageSize][slot%pageSize/64]>>(slot%64)&1 == 1; used != (s.inUse(slot)) {
			t.Fatalf("slot %d: marked as used is %v, has a record is %v", slot, used, s.inUse(slot))
		}
		if !s.inUse(slot) {
			continue
		}
		count++
		if s.held(slot) {
			held++
		}
		sum += s.coldTerm(slot) + grantTerm(slot, s.grant(slot))
		if found, ok := s.find(s.key(slot)); !ok || found != slot {
			t.Fatalf("key %q of slot %d is found at %d, %v", s.key(slot), slot, found, ok)
		}
		if r := s.row(slot); r.forgotten > r.epoch || r.serial > s.serials || s.grant(slot).index > s.index {
			t.Fatalf("record %+v with grant index %d contradicts %+v", r, s.grant(slot).index, s.globals)
		}
	}
	if count != s.records || held != s.holding || sum != s.sum {
		t.Fatalf("counted %d records, %d held, sum %x; the state has %d, %d, %x", count, held, sum, s.records, s.holding, s.sum)
	}
	if n := len(s.pages); n != s.slots.pages() || n > 0 && s.pages[n-1].rows == nil {
		t.Fatalf("%d pages for slots in %d, the last is %v", n, s.slots.pages(), s.pages[n-1].rows)
	}
}

func (s *State) inUse(slot uint32) bool {
	_, r := s.at(slot)
	return r != nil
}

func auditOwners(t failer, s *State) {
	t.Helper()
	named, holding := map[uint32]uint32{}, map[uint32]uint32{}
	for slot := range s.Slots() {
		if s.inUse(slot) {
			named[s.row(slot).owner]++
		}
		if s.held(slot) {
			holding[s.row(slot).owner]++
		}
	}
	for owner, records := range s.owners.records {
		if named[uint32(owner)] != records {
			t.Fatalf("owner %d is named by %d records, counted are %d", owner, named[uint32(owner)], records)
		}
		if got := s.owners.holding[owner]; holding[uint32(owner)] != got {
			t.Fatalf("owner %d has %d tenures, counted are %d", owner, holding[uint32(owner)], got)
		}
	}
}

// auditSnapshot restores a snapshot of the state and compares.
func auditSnapshot(t failer, s *State) {
	t.Helper()
	written := snapshotBytes(t, s)
	restored, err := Restore(bytes.NewReader(written))
	if err != nil {
		t.Fatalf("restore: %v", err)
	}
	if restored.Checksum() != s.Checksum() {
		t.Fatalf("restored checksum %x, want %x", restored.Checksum(), s.Checksum())
	}
	if !bytes.Equal(snapshotBytes(t, restored), written) {
		t.Fatalf("the snapshot of the restored state differs")
	}
}

func snapshotBytes(t failer, s *State) []byte {
	t.Helper()
	var buffer bytes.Buffer
	sn := s.Snapshot()
	defer sn.Release()
	if n, err := sn.WriteTo(&buffer); err != nil || n != int64(buffer.Len()) {
		t.Fatalf("wrote %d of %d bytes: %v", n, buffer.Len(), err)
	}
	return buffer.Bytes()
}
