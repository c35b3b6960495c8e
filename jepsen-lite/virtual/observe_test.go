package virtual

import (
	"errors"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure/fsm"
	"example.com/tenure/jepsen-lite/check"
	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
)

// written returns what the checkers say of the logs of two nodes, both of which
// know the first two entries to be committed.
func written(t *testing.T, logs map[string][]*raft.Log) check.Verdict {
	t.Helper()
	path := filepath.Join(t.TempDir(), "history.jsonl")
	w, err := history.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	p := plan.Draw(1, plan.Options{})
	p.Nodes = 2
	terms := p.Terms()
	terms.Tells = []string{history.TellsSums}
	a := newArena(Run{Plan: p, History: w, Terms: terms})
	a.Record(history.Event{Kind: history.Run, Terms: terms})
	commits := make(map[string]uint64)
	for name, log := range logs {
		s := &server{arena: a, name: name}
		s.insertDisk()
		a.nodes[name], commits[name] = s, 2
		stores, err := s.disk().Open()
		if err != nil {
			t.Fatal(err)
		}
		if err := stores.Log.StoreLogs(log); err != nil {
			t.Fatal(err)
		}
		if err := stores.Close(); err != nil {
			t.Fatal(err)
		}
	}
	a.writeLog(commits)
	a.Record(history.Event{Kind: history.End})
	if err := a.failed(); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	h, err := history.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range check.Judge(h).Findings {
		if f.Checker == check.Checksums.Name {
			return f.Verdict
		}
	}
	return check.Unknown
}

// Two nodes that hold another entry at one committed index are a violation;
// what a node does not know to be committed may differ.
func TestCommittedEntriesThatDiffer(t *testing.T) {
	command := func(index, term uint64, owner string) *raft.Log {
		data, err := fsm.AppendEntry(nil, []fsm.Command{{Kind: fsm.Acquire, Key: "k1", Owner: owner, RequestID: "x", TTL: 1e9}})
		if err != nil {
			t.Fatal(err)
		}
		return &raft.Log{Index: index, Term: term, Type: raft.LogCommand, Data: data}
	}
	for _, c := range []struct {
		name  string
		other []*raft.Log
		want  check.Verdict
	}{
		{"the same", []*raft.Log{command(1, 1, "a"), command(2, 1, "b"), command(3, 1, "c")}, check.Valid},
		{"the same, and another tail", []*raft.Log{command(1, 1, "a"), command(2, 1, "b"), command(3, 2, "d")}, check.Valid},
		{"another command", []*raft.Log{command(1, 1, "a"), command(2, 1, "d"), command(3, 1, "c")}, check.Violated},
		{"another term", []*raft.Log{command(1, 1, "a"), command(2, 2, "b"), command(3, 2, "c")}, check.Violated},
	} {
		one := []*raft.Log{command(1, 1, "a"), command(2, 1, "b"), command(3, 1, "c")}
		got := written(t, map[string][]*raft.Log{"n1": one, "n2": c.other})
		if got != c.want && !(c.want == check.Valid && got != check.Violated) {
			t.Errorf("%s: %s, want %s", c.name, got, c.want)
		}
	}
}

// What is open is counted, and what was closed is not.
func TestWhatIsOpen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := NewNet(1)
		near, far := pair(t, n)
		if conns, listeners := n.open(); conns != 2 || listeners > 1 {
			t.Errorf("%d ends of a connection and %d listeners", conns, listeners)
		}
		if err := errors.Join(near.Close(), far.Close()); err != nil {
			t.Fatal(err)
		}
		if conns, _ := n.open(); conns != 0 {
			t.Errorf("%d ends of a closed connection", conns)
		}

		d := NewDisk(1, func(uint64) {}, func() {})
		if d.uses() != 0 {
			t.Error("a new disk is open")
		}
		stores, err := d.Open()
		if err != nil || d.uses() != 1 {
			t.Fatalf("%d uses of an open disk, %v", d.uses(), err)
		}
		if err := stores.Close(); err != nil || d.uses() != 0 {
			t.Errorf("%d uses of a closed disk, %v", d.uses(), err)
		}

		c := NewClock(0, 1)
		timer := c.AfterFunc(time.Second, func() {})
		c.AfterFunc(time.Millisecond, func() {})
		time.Sleep(10 * time.Millisecond)
		if c.pending() != 1 || !timer.Stop() || c.pending() != 0 {
			t.Errorf("%d timers after one was stopped and one has fired", c.pending())
		}
	})
}

// A node that does what none may is a violation, and what comes of that is no
// error of the run's.
func TestBreach(t *testing.T) {
	if testing.Short() {
		t.Skip("slow; run without -short")
	}
	path := t.TempDir() + "/history.jsonl"
	w, err := history.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	a := newArena(Run{Plan: plan.Draw(1, plan.Options{}), History: w})
	a.Record(history.Event{Kind: history.Run, Terms: a.plan.Terms()})
	a.breach("n1", "stopped unexpectedly: %v", errors.New("no reason"))
	a.fail("node n1 does not answer")
	if err := errors.Join(a.failed(), w.Close()); err != nil {
		t.Errorf("the run failed: %v", err)
	}
	h, err := history.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if f := check.Conduct.Check(h); f.Verdict != check.Violated {
		t.Errorf("the verdict is %s", f.Verdict)
	}
}

// The first instant of an entry counts, and another term's is another entry.
func TestStoredFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := NewDisk(1, func(uint64) {}, func() {})
		begun := time.Now()
		d.noteFirst([]*raft.Log{entry(1, 1)})
		time.Sleep(time.Second)
		d.noteFirst([]*raft.Log{entry(1, 1), entry(1, 2)})
		for term, want := range map[uint64]time.Duration{1: 0, 2: time.Second} {
			if at, known := d.storedAt(entry(1, term)); !known || at.Sub(begun) != want {
				t.Errorf("the entry of term %d was stored after %v, want %v", term, at.Sub(begun), want)
			}
		}
		if _, known := d.storedAt(entry(2, 1)); known {
			t.Error("an entry that nobody stored has an instant")
		}
	})
}
