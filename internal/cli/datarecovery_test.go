package cli

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf16"

	"example.com/tenure/durable"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/node"
)

// A bookshop is a running on-demand fleet whose tenants are plain logs.
type bookshop struct {
	*testing.T
	cluster    *node.Node
	fleet      *fleet.Fleet[*durable.Log]
	store      *durable.Store
	addr, live string
}

func newBookshop(t *testing.T) *bookshop {
	t.Parallel()
	s := &bookshop{T: t, addr: freeport.For(t), live: filepath.Join(t.TempDir(), "live")}
	var err error
	s.cluster, err = node.Open(t.Context(), node.Config{ID: "n1", Listen: s.addr, Storage: node.MemoryStorage(), Peers: []node.Peer{{ID: "n1", Addr: s.addr}}})
	s.check(err)
	t.Cleanup(func() { s.cluster.Close() })
	s.check(s.cluster.WaitReady(t.Context()))
	s.store = durable.New(durable.Dir(s.live))
	s.check(s.store.Bind(t.Context(), s.cluster, "books"))
	s.fleet, err = fleet.Join(t.Context(), fleet.Config[*durable.Log]{
		Name: "books", Cluster: s.cluster, Replica: "r1", TTL: 2 * time.Second, Tenants: fleet.OnDemand(fleet.Demand{}),
		Open:  s.open,
		Close: (*durable.Log).Close,
	})
	s.check(err)
	t.Cleanup(func() { s.fleet.Close() })
	return s
}

func (s *bookshop) check(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func (s *bookshop) open(ctx context.Context, tenant string, lease *holder.Lease) (*durable.Log, error) {
	return s.store.Open(ctx, tenant, lease, durable.Options{Create: true, Apply: func(uint64, []byte) error { return nil }})
}

// withLease calls f with the lease of a sleeping tenant.
func (s *bookshop) withLease(tenant string, f func(*holder.Lease)) {
	s.Helper()
	h, err := holder.New(holder.Config{Store: s.cluster, Replica: "test", TTL: 30 * time.Second})
	s.check(err)
	defer h.Close(s.Context())
	lease, err := h.AcquireWait(s.Context(), "books/t/"+tenant)
	s.check(err)
	f(lease)
}

// write appends a record, and leaves the tenant asleep. It returns the record's file.
func (s *bookshop) write(tenant, record string) (path string) {
	s.Helper()
	s.withLease(tenant, func(lease *holder.Lease) {
		log, err := s.open(s.Context(), tenant, lease)
		s.check(err)
		_, err = log.Append(s.Context(), []byte(record))
		s.check(err)
		id := fmt.Sprintf("%x", sha256.Sum256([]byte(tenant)))
		path = filepath.Join(s.live, id[:2], id, fmt.Sprintf("log-%d-%d", lease.Epoch(), log.Position().Segment-1))
		s.check(log.Close())
	})
	return path
}

// serve appends a record through the fleet, and leaves the tenant awake.
func (s *bookshop) serve(tenant, record string) {
	s.Helper()
	for deadline := time.Now().Add(testPatience); !slices.Contains(s.records(tenant), record); time.Sleep(10 * time.Millisecond) {
		err := s.fleet.Do(s.Context(), tenant, func(ctx context.Context, log *durable.Log) error {
			_, err := log.Append(ctx, []byte(record))
			return err
		})
		if time.Now().After(deadline) {
			s.Fatal(err)
		}
	}
}

func (s *bookshop) records(tenant string) (all []string) {
	_, _ = s.store.Export(s.Context(), tenant, durable.Options{Apply: func(_ uint64, record []byte) error {
		all = append(all, string(record))
		return nil
	}})
	return all
}

func (s *bookshop) has(tenant string, want ...string) {
	s.Helper()
	if got := s.records(tenant); !slices.Equal(got, want) {
		s.Fatalf("%s has %q, want %q", tenant, got, want)
	}
}

// data runs 'tenure data', and matches its standard output followed by its standard error.
func (s *bookshop) data(code int, want string, args ...string) (stdout, stderr string) {
	s.Helper()
	var out, notes bytes.Buffer
	err := exec(s.Context(), append([]string{"data"}, args...), nil, &out, &notes, []string{addrVariable + "=" + s.addr, storeVariable + "=" + s.live})
	if exitCode(err) != code || !regexp.MustCompile(want).MatchString(out.String()+notes.String()) {
		s.Fatalf("tenure data %q exited with %d, want %d and %q:\n%s%s", args, exitCode(err), code, want, &out, &notes)
	}
	return out.String(), notes.String()
}

// suggested returns the arguments of the command that follows a phrase.
func suggested(notes, phrase string) []string {
	return strings.Fields(regexp.MustCompile(phrase + `, run: tenure data (.*)`).FindStringSubmatch(notes)[1])
}

// instant returns a time between the writes before the call and those after it.
func instant() string {
	time.Sleep(20 * time.Millisecond)
	defer time.Sleep(20 * time.Millisecond)
	return time.Now().Format(time.RFC3339Nano)
}

func TestSweepDeletesOnlyExpiredHistory(t *testing.T) {
	s := newBookshop(t)
	s.data(0, `30d`, "retention", "30d")
	s.write("ann", "good")
	before := instant()
	s.write("ann", "bad")
	_, notes := s.data(0, `restored ann`, "restore", "ann", "--at", before)
	undo := slices.Insert(suggested(notes, "to undo this"), 1, "--dry-run")
	s.data(0, `deleted the expired history`, "sweep")
	s.data(0, `would restore ann`, undo...)
	s.data(0, `the next sweep`, "retention", "1ns")
	s.data(0, `deleted the expired history`, "sweep")
	s.data(1, `not in the key's history`, undo...)
	s.has("ann", "good")
}

func TestSweepSaysThatItKeepsExpiredHistory(t *testing.T) {
	s := newBookshop(t)
	s.data(0, `30d`, "retention", "30d")
	synctest.Test(t, func(t *testing.T) { // the previous sweep was in the year 2000
		if err := durable.New(durable.Dir(s.live)).Sweep(t.Context()); err != nil {
			t.Fatal(err)
		}
	})
	s.data(0, `(?s)only the older part.*expired in the last \d+h\w+ may remain.*sweep --trust-clock`, "sweep")
	s.data(0, `deleted the expired history`, "sweep", "--trust-clock")
}

func TestRetentionStartsEveryHistoryImmediately(t *testing.T) {
	s := newBookshop(t)
	s.write("asleep", "good")
	s.serve("awake", "good")
	s.data(0, `^retention: off\n$`, "retention")
	s.data(0, `irreversible, because the store has no retention`, "restore", "asleep", "--from", s.live)
	s.data(1, `no retention`, "restore", "--all", "--at", "now")
	s.data(0, `^retention: 14d\n$`, "retention", "2w")
	at := instant()
	s.write("asleep", "bad")
	s.serve("awake", "bad")
	s.data(0, `restored 2 tenants`, "restore", "--all", "--at", at)
	s.has("asleep", "good")
	s.has("awake", "good")
	s.data(0, `without its history`, "copy", s.live, filepath.Join(t.TempDir(), "copy"))
	s.data(0, `(?s)retention: off.*to keep it, immediately run: tenure data retention 14d`, "retention", "off")
}

func TestRetentionIsRefusedWithAnOlderReplica(t *testing.T) {
	s := newBookshop(t)
	h, err := holder.New(holder.Config{Store: s.cluster, Replica: "old", TTL: 30 * time.Second})
	s.check(err)
	defer h.Close(t.Context())
	_, err = h.Acquire(t.Context(), "books/m/"+h.Owner()+"?v=2")
	s.check(err)
	s.data(1, `replica old/.* uses Tenure 0.3.0 or earlier`, "retention", "30d")
	s.data(0, `retention: off`, "retention")
}

func TestRestoreOneTenantAndUndoIt(t *testing.T) {
	s := newBookshop(t)
	s.data(0, `30d`, "retention", "30d")
	before := instant()
	s.write("-ann", "a")
	instant()
	s.write("-ann", "b")
	list, _ := s.data(0, `^BOOKMARK +TIME +RESTORED\n\d+-2 .*\n\d+-1 .*\n0-0 `, "show", "--history", "--", "-ann")
	first := strings.Fields(strings.Split(list, "\n")[2])
	for _, at := range first[:2] { // the printed time selects the same state as the bookmark
		path := filepath.Join(t.TempDir(), "ann")
		s.data(0, `exported -ann at bookmark `+first[0], "export", "--at", at, "--", "-ann", path)
		if got, _ := os.ReadFile(filepath.Join(path, "records.jsonl")); string(got) != `{"seq":1,"text":"a"}`+"\n" {
			t.Errorf("at %s, exported %s", at, got)
		}
	}
	s.data(1, `created after that time`, "restore", "--at", before, "--or-earliest", "--", "-ann")
	s.data(1, `not in the key's history`, "restore", "--at", "999-9", "--", "-ann")
	s.data(0, `would restore`, "restore", "--at", first[1], "--dry-run", "--", "-ann")
	s.has("-ann", "a", "b")
	_, notes := s.data(0, `restored -ann to bookmark `+first[0], "restore", "--at", first[1], "--fleet", "books", "--", "-ann")
	s.has("-ann", "a")
	s.data(0, `--fleet books`, suggested(notes, "to undo this")...)
	s.has("-ann", "a", "b")

	at := instant()
	s.write("-ann", "c")
	s.check(os.WriteFile(s.write("-ann", "d"), nil, 0o600))
	s.data(1, `(?s)can be restored to bookmark 0-0.*damaged`, "show", "--", "-ann")
	s.data(0, `"undo":"\d+-3"`, "restore", "--at", first[0], "-o", "json", "--", "-ann")
	s.has("-ann", "a")
	s.data(0, `restored -ann`, "restore", "--at", at, "--", "-ann")
	s.has("-ann", "a", "b")
}

func TestRestoreAllContinuesAndIsUndone(t *testing.T) {
	s := newBookshop(t)
	changed := []string{"ann", `Zoë "Z" 1-2`, "late"}
	for _, tenant := range append(changed, "idle", "never") {
		s.write(tenant, "good")
	}
	s.check(s.store.SetRetention(t.Context(), s.cluster, "books", time.Hour))
	for _, tenant := range []string{"ann", changed[1], "idle"} {
		s.write(tenant, "more")
	}
	at := instant()
	began := time.Now()
	instant()
	for _, tenant := range append(changed, "new") {
		s.write(tenant, "bad")
	}

	s.data(1, `would restore 2 tenants`, "restore", "--all", "--at", at, "--dry-run")
	s.has("ann", "good", "more", "bad")
	_, notes := s.data(1, `(?s)late: .*--or-earliest.*restored 2 tenants; 0 restored earlier, 1 unchanged, 0 changed later, 1 created later, 1 without a history, 1 failed`, "restore", "--all", "--at", at)
	s.has("ann", "good", "more")
	s.has("new", "bad")
	instant()
	s.write("ann", "after")
	s.write("idle", "after")
	again := append(suggested(notes, "or a failure"), "--or-earliest")
	s.data(0, `(?s)restored 1 tenant; 1 restored earlier, 0 unchanged, 2 changed later.*add --again`, again...)
	s.data(2, `relative --at`, "restore", "--all", "--at", time.Since(began).String()+" ago")
	undo, notes := s.data(0, `restored 0 tenants; 2 restored earlier, 0 unchanged, 2 changed later`, "restore", "--all", "--at", at, "--or-earliest")
	s.has("ann", "good", "more", "after")
	s.has("idle", "good", "more", "after")
	s.has("late", "good")

	undone := func() {
		t.Helper()
		s.has("ann", "good", "more", "bad")
		s.has(changed[1], "good", "more", "bad")
		s.has("late", "good", "bad")
		s.has("idle", "good", "more", "after")
	}
	s.data(0, `restored 3 tenants`, suggested(notes, "to undo this")...)
	s.data(0, `restored 0 tenants`, suggested(notes, "to undo this")...)
	undone()

	s.data(0, `restored 0 tenants`, again...) // another restore is a later change too
	_, all := s.data(0, `restored 4 tenants`, append(again, "--again")...)
	s.has("ann", "good", "more")
	s.has("idle", "good", "more")
	s.data(0, `restored 4 tenants`, suggested(all, "to undo this")...)
	undone()

	s.data(0, `restored 4 tenants`, append(again, "--again")...)
	s.write("idle", "after")
	file := filepath.Join(t.TempDir(), "undo.txt")
	powerShell, _ := binary.Append(nil, binary.LittleEndian, utf16.Encode([]rune("\ufeff"+strings.ReplaceAll(undo+notes, "\n", "\r\n"))))
	s.check(os.WriteFile(file, powerShell, 0o600))
	s.data(0, `restored 3 tenants`, "restore", "--tenants", file)
	undone()
}

func TestRestoreAllRepairsDamagedTenants(t *testing.T) {
	s := newBookshop(t)
	s.data(0, `30d`, "retention", "30d")
	s.write("segment", "good")
	head := filepath.Join(filepath.Dir(s.write("head", "good")), "head")
	at := instant()
	s.data(0, `to undo`, "restore", "head", "--from", s.live) // so that its history has a chapter
	s.check(os.WriteFile(s.write("segment", "bad"), nil, 0o600))
	versions, _ := filepath.Glob(filepath.Join(head, "*"))
	for _, path := range versions {
		s.check(os.WriteFile(path, []byte("damage"), 0o600))
	}
	s.data(1, `verified 0 keys`, "verify")
	bookmarks := ""
	for _, tenant := range []string{"segment", "head"} {
		list, _ := s.data(0, ``, "show", tenant, "--history")
		bookmarks += tenant + " " + strings.Fields(list)[3] + "\n"
	}
	s.data(1, `(?s)last whole state before it has bookmark.*2 of 2 tenants failed`, "restore", "--all", "--at", at) // the damage has no time
	file := filepath.Join(t.TempDir(), "list")
	s.check(os.WriteFile(file, []byte(bookmarks), 0o600))
	s.data(0, `restored 2 tenants`, "restore", "--tenants", file)
	s.has("segment", "good")
	s.has("head", "good")
}

func TestParseTenantLine(t *testing.T) {
	for line, want := range map[string][2]string{
		`ann`:             {"ann", ""},
		"ann\t 7-12":      {"ann", "7-12"},
		`Acme Corp 7-12`:  {"Acme Corp", "7-12"},
		`"a 1-2"`:         {"a 1-2", ""},
		`"a 1-2" 3-4`:     {"a 1-2", "3-4"},
		`1-2`:             {"1-2", ""},
		`#general 1-2`:    {"#general", "1-2"},
		`{"restored":12}`: {},
		`{"key":"ann","outcome":"restored","undo":"3-4"}`: {"ann", "3-4"},
	} {
		if name, bookmark, err := parseTenantLine(line); err != nil || [2]string{name, bookmark} != want {
			t.Errorf("%s is %q at %q (%v), want %q", line, name, bookmark, err, want)
		}
	}
	for _, line := range []string{`"ann 1-2`, `""`, `{"key":`, "a\x00n"} {
		if _, _, err := parseTenantLine(line); err == nil {
			t.Errorf("%q is accepted", line)
		}
	}
}
