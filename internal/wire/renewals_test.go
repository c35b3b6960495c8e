package wire

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/fsm"
	"example.com/tenure/internal/spare"
)

func renewalsOf(n int) []fsm.Command {
	renewals := make([]fsm.Command, n)
	for i := range renewals {
		renewals[i] = fsm.Command{Kind: fsm.Renew, Key: fmt.Sprint("tenant-ä", i), Owner: "r1/ab", Epoch: uint64(i) << 20, TTL: 10 * time.Second}
	}
	return renewals
}

// generalEntry is how releases up to 0.6.0 encode every request.
func generalEntry(commands []fsm.Command) ([]byte, error) {
	commands = withoutNumbers(commands)
	if err := checkCommands(commands); err != nil {
		return nil, err
	}
	return fsm.AppendEntry(nil, commands)
}

// A request has the bytes that the general encoder writes, so a node of any release reads it.
// This node also reads it as the general decoder does.
func TestRenewalsKeepTheirEncoding(t *testing.T) {
	for _, test := range []struct {
		name    string
		change  func(*fsm.Command)
		onePass bool
	}{
		{"uniform", func(*fsm.Command) {}, true},
		{"empty key", func(c *fsm.Command) { c.Key = "" }, true},
		{"number", func(c *fsm.Command) { c.Number = fsm.Number{Slot: 1, Serial: 2} }, true},
		{"owner", func(c *fsm.Command) { c.Owner = "r2/cd" }, false},
		{"TTL", func(c *fsm.Command) { c.TTL = time.Minute }, false},
		{"fractional TTL", func(c *fsm.Command) { c.TTL++ }, false},
		{"negative TTL", func(c *fsm.Command) { c.TTL = -time.Second }, false},
		{"release", func(c *fsm.Command) { c.Kind = fsm.Release }, false},
		{"prune", func(c *fsm.Command) { c.Prune = true }, false},
		{"evidence", func(c *fsm.Command) { c.Evidence.Epoch = 1 }, false},
	} {
		for _, at := range []struct{ count, changed int }{{1, 0}, {200, 0}, {200, 77}, {200, 199}} {
			commands := renewalsOf(at.count)
			test.change(&commands[at.changed])
			want, wantErr := generalEntry(commands)
			got, err := entryOf(commands)
			if (err == nil) != (wantErr == nil) || err == nil && !bytes.Equal(got, want) {
				t.Fatalf("%s %v: got %x, %v, want %x, %v", test.name, at, got, err, want, wantErr)
			}
			checkDecoders(t, want)
			_, wrote := appendRenewals(nil, commands)
			read := decodeRenewals(want) != nil
			if at.count > 1 && (wrote != test.onePass || read != test.onePass) {
				t.Errorf("%s %v: written in one pass: %t, read in one pass: %t", test.name, at, wrote, read)
			}
		}
	}
}

// checkDecoders fails if decodeRenewals accepts an entry and differs from the general decoder.
func checkDecoders(t *testing.T, entry []byte) {
	t.Helper()
	got := decodeRenewals(entry)
	first, count := peekRenewals(entry)
	if count != len(got) || count > 0 && first != got[0] {
		t.Fatalf("%x: peeked at %+v of %d, and decoded %+v", entry, first, count, got)
	}
	if got == nil {
		return
	}
	if want, err := fsm.DecodeEntry(entry); err != nil || !slices.Equal(got, want) {
		t.Fatalf("%x: got %+v, want %+v, %v", entry, got, want, err)
	}
	spare.Commands.Free(got)
}

func withChecksum(body []byte) []byte {
	return binary.LittleEndian.AppendUint32(slices.Clip(body), crc32.Checksum(body, castagnoli))
}

// Each byte of an entry takes each value, or ends the entry, with and without a matching checksum.
func TestDamagedRenewals(t *testing.T) {
	entry, _ := appendRenewals(nil, renewalsOf(3))
	body := entry[:len(entry)-crc32.Size]
	for i := range body {
		checkDecoders(t, withChecksum(body[:i]))
		for value := range 256 {
			damaged := slices.Clone(entry)
			damaged[i] = byte(value)
			checkDecoders(t, damaged)
			checkDecoders(t, withChecksum(damaged[:len(body)]))
		}
	}
}

func FuzzRenewals(f *testing.F) {
	entry, _ := appendRenewals(nil, renewalsOf(3))
	f.Add(entry[:len(entry)-crc32.Size])
	f.Fuzz(func(t *testing.T, body []byte) { checkDecoders(t, withChecksum(body)) })
}

// A holder's request has the bytes that its commands would have.
func TestRenewRequestKeepsItsEncoding(t *testing.T) {
	for _, test := range []struct {
		name    string
		ttls    []time.Duration
		onePass bool
	}{
		{"one", []time.Duration{time.Second}, true},
		{"uniform", slices.Repeat([]time.Duration{time.Minute}, 200), true},
		{"none", nil, false},
		{"two TTLs", []time.Duration{time.Second, time.Minute}, false},
		{"fractional TTL", []time.Duration{time.Second + 1}, false},
		{"too many", slices.Repeat([]time.Duration{time.Minute}, fsm.MaxCommands+1), false},
	} {
		req := tenure.RenewRequest{Owner: "r1/ab"}
		for i, ttl := range test.ttls {
			req.Renewals = append(req.Renewals, tenure.Renewal{Key: fmt.Sprint("tenant-ä", i), Epoch: uint64(i) << 20, TTL: ttl})
		}
		got, ok := AppendRenewRequest(nil, req)
		if ok != test.onePass {
			t.Errorf("%s: written in one pass: %t", test.name, ok)
		}
		if want, _ := AppendLeaseRequest(nil, fsm.Renewals(req), nil); ok && !bytes.Equal(got, want) {
			t.Errorf("%s: got %x, want %x", test.name, got, want)
		}
	}
}

func TestBriefAnswerOnlyIfAllWereRenewed(t *testing.T) {
	for name, change := range map[string]func(*fsm.Command, *tenure.Result){
		"unchanged":   func(*fsm.Command, *tenure.Result) {},
		"refused":     func(_ *fsm.Command, r *tenure.Result) { r.Err = &tenure.UnavailableError{} },
		"shorter TTL": func(_ *fsm.Command, r *tenure.Result) { r.Grant.TTL /= 2 },
		"longer TTL":  func(_ *fsm.Command, r *tenure.Result) { r.Grant.TTL *= 2 },
		"key":         func(_ *fsm.Command, r *tenure.Result) { r.Grant.Record.Key = "another" },
		"owner":       func(_ *fsm.Command, r *tenure.Result) { r.Grant.Record.Owner = "another" },
		"epoch":       func(_ *fsm.Command, r *tenure.Result) { r.Grant.Record.Epoch++ },
		"not held":    func(_ *fsm.Command, r *tenure.Result) { r.Grant.Record.Held = false },
		"forget":      func(c *fsm.Command, _ *tenure.Result) { c.Kind = fsm.Forget },
	} {
		for changed := range 3 {
			commands := renewalsOf(3)
			var results []tenure.Result
			for _, c := range commands {
				record := tenure.Record{Key: c.Key, Owner: c.Owner, Epoch: c.Epoch, Held: true}
				results = append(results, tenure.Result{Grant: tenure.Grant{Record: record, TTL: c.TTL}})
			}
			change(&commands[changed], &results[changed])
			answer := AppendBriefAnswer(nil, commands, results)
			if AllRenewed(answer) != (name == "unchanged") {
				t.Errorf("%s, renewal %d: the response is %x", name, changed, answer)
			}
			if !AllRenewed(answer) && !bytes.Equal(answer, AppendLeaseAnswer(nil, commands, results)) {
				t.Errorf("%s, renewal %d: %x is not the full response", name, changed, answer)
			}
		}
	}
}
