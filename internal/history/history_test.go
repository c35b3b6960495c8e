package history

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/fsm"
)

// second returns the time of the test entry with that index.
func second(index uint64) time.Time { return time.Unix(1e9+int64(index), 0).UTC() }

func acquired(key, owner string, epoch uint64) fsm.Result {
	return fsm.Result{Kind: fsm.Acquire, Code: fsm.Granted, Record: tenure.Record{Key: key, Owner: owner, Epoch: epoch}}
}

func released(key, owner string, epoch uint64) fsm.Result {
	r := acquired(key, owner, epoch)
	r.Kind, r.Code = fsm.Release, fsm.Released
	return r
}

func moved(kind fsm.Kind, key, from, to string, epoch uint64) fsm.Result {
	r := acquired(key, to, epoch)
	r.Kind, r.Previous = kind, fsm.Previous{Owner: from, Epoch: epoch - 1}
	return r
}

func open(t testing.TB, dir string) *Log {
	return Open(Config{Dir: dir, MaxBytes: MinBytes, Source: "test", Warn: func(err error) { t.Error(err) }})
}

func (l *Log) apply(index uint64, results ...fsm.Result) { l.Apply(index, second(index), results) }

func (l *Log) stop() {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	l.Run(ctx)
}

// want reads a key's history one event per page, and compares a summary.
func (l *Log) want(t *testing.T, key string, want ...string) {
	t.Helper()
	var got []string
	for q, more := (Query{Key: key, Limit: 1}), true; more; more = q.Before != 0 {
		page, err := l.Query(t.Context(), q, &Tenure{})
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range page.Events {
			if e.Cause == Gap {
				got = append(got, "gap")
				continue
			}
			if !e.Time.Equal(second(e.Index)) {
				t.Errorf("entry %d has the time %v", e.Index, e.Time)
			}
			got = append(got, strings.TrimSpace(fmt.Sprintf("%d %s %s>%s %s", e.Index, e.Cause, e.From.Owner, e.To.Owner, e.Reason)))
		}
		q.Before = page.Before
	}
	if !slices.Equal(got, want) {
		t.Errorf("history of %s:\n got %q\nwant %q", key, got, want)
	}
}

func TestCausesAndStoredFormat(t *testing.T) {
	const key, plan = "f/t/a/b", "f/plan/r2/x/cordoned/a/b"
	forgotten, expired := released(key, "r3/x", 5), released(key, "r1/y", 6)
	forgotten.Code, expired.Expired = fsm.Forgotten, true
	l := open(t, t.TempDir())
	l.apply(1, acquired(key, "r1/x", 1), acquired(key+"c", "r1/x", 1), acquired(plan, "r1/x", 1))
	l.apply(2, moved(fsm.Release, key, "r1/x", "r2/x", 2), released(plan, "r1/x", 1))
	l.apply(3, moved(fsm.Acquire, key, "r2/x", "r1/x", 3))
	l.apply(4, moved(fsm.Release, key, "r1/x", "r2/x", 4), acquired("f/m/r2/x?addr=a&leaving=1", "r2/x", 1))
	l.apply(5, moved(fsm.Release, key, "r2/x", "r3/x", 5))
	l.apply(6, forgotten, released(key, "r3/x", 5))
	l.apply(7, acquired(key, "r1/y", 6), expired)
	l.stop()
	l.want(t, key, "7 expired r1/y>", "7 acquired >r1/y", "6 released r3/x>", "6 forgotten r3/x>r3/x", "5 handover r2/x>r3/x leaving",
		"4 handover r1/x>r2/x", "3 takeover r2/x>r1/x", "2 handover r1/x>r2/x cordoned", "1 acquired >r1/x")
	stored, _ := os.ReadFile(l.tenants.files.path(1))
	if golden, err := os.ReadFile("testdata/segment-1.golden"); err != nil || !bytes.Equal(stored, golden) {
		t.Errorf("the stored format changed, and needs a new version (%v)", err)
	}
}

func TestRestart(t *testing.T) {
	dir := t.TempDir()
	l := open(t, dir)
	l.apply(1, acquired("k", "a", 1))
	l.apply(2, released("k", "a", 1))
	l.stop()
	l.apply(3, acquired("k", "b", 2)) // lost in a crash

	l = open(t, dir)
	l.Restore(1)
	l.apply(2, released("k", "a", 1))
	l.apply(3, acquired("k", "b", 2))
	l.want(t, "k", "3 acquired >b", "2 released a>", "1 acquired >a")
	l.Restore(9)
	l.want(t, "k", "gap", "3 acquired >b", "2 released a>", "1 acquired >a")

	Open(Config{Dir: dir, Source: "another log"}).want(t, "k")
}

func TestDamageIsAGap(t *testing.T) {
	dir := t.TempDir()
	for index := uint64(1); index <= 3; index++ {
		l := open(t, dir)
		l.apply(index, acquired("k", "a", index))
		l.stop()
	}
	l := open(t, dir)
	path := l.others.files.path(2)
	whole, _ := os.ReadFile(path)
	for i := range whole {
		flipped := bytes.Clone(whole)
		flipped[i] ^= 0x80
		for _, damaged := range [][]byte{whole[:i], flipped} {
			if err := os.WriteFile(path, damaged, 0o600); err != nil {
				t.Fatal(err)
			}
			l.want(t, "k", "3 acquired >a", "gap", "1 acquired >a")
		}
	}
}

func TestRetentionSparesTenants(t *testing.T) {
	for _, dir := range []string{"", t.TempDir()} {
		l := open(t, dir)
		l.apply(1, acquired("f/t/a", "r", 1), acquired("k", "r", 1))
		for index := uint64(2); index < 5000; index++ {
			l.apply(index, acquired(strings.Repeat("lock", 100), "r", index))
		}
		l.stop()
		l.want(t, "f/t/a", "1 acquired >r")
		l.want(t, "k", "gap")
		kept := 0
		for b := range l.blocks(&l.others) {
			kept += b.size()
		}
		if kept -= l.others.open.size(); kept > MinBytes/2 || kept < MinBytes/3 {
			t.Errorf("%d bytes are kept", kept)
		}
	}
}

func TestDiskFailsAndRecovers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := filepath.Join(t.TempDir(), "history")
		os.WriteFile(dir, nil, 0o600) // not a directory
		var warnings atomic.Int64
		l := Open(Config{Dir: dir, MaxBytes: MinBytes, Source: "test", Warn: func(error) { warnings.Add(1) }})
		go l.Run(t.Context())
		for index := uint64(1); index <= 3; index++ {
			if index == 3 {
				os.Remove(dir)
			}
			l.apply(index, acquired("k", "a", index), acquired("f/t/a", "a", index))
			time.Sleep(time.Second)
		}
		open(t, dir).want(t, "k", "3 acquired >a", "2 acquired >a", "1 acquired >a")
		if warnings.Load() != 1 {
			t.Errorf("%d warnings", warnings.Load())
		}
	})
}

func TestOwnerAtTime(t *testing.T) {
	l := open(t, "")
	l.Restore(9)
	l.apply(10)
	l.apply(20, moved(fsm.Acquire, "k", "a", "b", 2))
	l.apply(30, released("k", "b", 2))
	l.apply(40)
	l.Restore(49)
	l.apply(50)
	l.apply(60)
	current := &Tenure{"c", 3}
	for at, want := range map[uint64]*Tenure{5: nil, 15: {"a", 1}, 20: {"b", 2}, 25: {"b", 2}, 35: {}, 45: nil, 55: current, 65: current} {
		if page, err := l.Query(t.Context(), Query{Key: "k", At: second(at)}, current); err != nil || !reflect.DeepEqual(page.At, want) {
			t.Errorf("at %d: got %v, %v; want %v", at, page.At, err, want)
		}
	}
	l.apply(61, released("k", "c", 3))
	if page, _ := l.Query(t.Context(), Query{Key: "k", At: second(65)}, nil); page.At != nil {
		t.Errorf("a node that is behind reports %v", page.At)
	}
}

func FuzzDecode(f *testing.F) {
	var seed block
	seed.add(&Event{Cause: Handover, Key: "k", From: Tenure{"a", 1}, To: Tenure{"b", 2}})
	f.Add(seed.events)
	f.Fuzz(func(t *testing.T, data []byte) {
		parseBlocks(data)
		for _, e := range (&block{events: data}).decode("k") {
			if !strings.HasPrefix(e.Key, "k") {
				t.Errorf("got the key %q", e.Key)
			}
		}
	})
}

// BenchmarkCycle measures recording and writing one acquire and one release.
func BenchmarkCycle(b *testing.B) {
	l := Open(Config{Dir: b.TempDir(), MaxBytes: DefaultBytes})
	defer l.stop()
	results := []fsm.Result{acquired("bench/key-000001", "r1/3RDLO7TDYRYN2MQF", 1<<37), released("bench/key-000001", "r1/3RDLO7TDYRYN2MQF", 1<<37)}
	for index := uint64(1); b.Loop(); index++ {
		l.apply(index, results...)
		if index%10000 == 0 {
			if err := l.flush(&l.others, false); err != nil {
				b.Fatal(err)
			}
		}
	}
}
