package virtual

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"strings"
	"sync"
	"testing/synctest"
	"time"

	"example.com/tenure/client"

	"github.com/hashicorp/raft"

	"example.com/tenure"
	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
	"example.com/tenure/jepsen-lite/workload"
	"example.com/tenure/node"
)

// observe starts the goroutines that record leaders, watch events and reads.
func (a *arena) observe(wg *sync.WaitGroup) {
	wg.Go(a.watchLeaders)
	wg.Go(a.lookUp)
	for i := range a.plan.Nodes {
		s := a.nodes[plan.NodeName(i)]
		if a.plan.Logged() {
			wg.Go(s.watch)
		}
		wg.Go(func() { a.read(i) })
	}
}

// watchLeaders records each leader, the checksums, and nodes that stop unexpectedly.
func (a *arena) watchLeaders() {
	told := make(map[uint64]bool)
	failed := make(map[*node.Node]bool)
	for i := 0; a.sleep(20 * time.Millisecond); i++ {
		for _, s := range a.servers() {
			n, run := s.running()
			if n == nil {
				continue
			}
			st := n.Status()
			if st.Role == tenure.RoleLeader && !told[st.Term] {
				told[st.Term] = true
				a.Record(history.Event{Kind: history.Leader, Node: s.name, Term: st.Term})
			}
			err := n.Err()
			if now, _ := s.running(); now != n {
				continue // it was killed meanwhile, which it sees as a disk failure
			}
			if err != nil && !errors.Is(err, node.ErrClosed) && !failed[n] && !s.mayStop(run) {
				failed[n] = true
				a.breach(s.name, "stopped unexpectedly: %v", err)
			}
		}
		if i%10 == 0 {
			a.sums()
		}
	}
}

// sums records the checksum of each node's state.
func (a *arena) sums() {
	for _, s := range a.servers() {
		if n, _ := s.running(); n != nil {
			if st := n.Status(); st.AppliedIndex > 0 && st.Role != tenure.RoleStopped {
				a.Record(history.Event{Kind: history.Sum, Node: s.name, Index: st.AppliedIndex, Sum: fmt.Sprintf("%016x", st.Checksum)})
			}
		}
	}
}

// watch watches the server's node, in each of its incarnations.
func (s *server) watch() {
	for s.arena.sleep(10 * time.Millisecond) {
		if n, run := s.running(); n != nil {
			_ = workload.Watch(s.arena.ctx, s.arena, s.name, run, n) // it may have ended by itself
		}
	}
}

func (a *arena) observer(stream uint64) *workload.Observer {
	return &workload.Observer{Plan: a.plan, Journal: a, Rand: rand.New(rand.NewPCG(a.plan.Seed, stream))}
}

// read reads keys through a client that knows the i-th node only.
func (a *arena) read(i int) {
	name := "reader-" + plan.NodeName(i)
	c, err := client.Dial(client.Config{Addrs: []string{addr(plan.NodeName(i))}, Network: a.net.Host(name)})
	if err != nil {
		a.fail("start the reader: %w", err)
		return
	}
	defer c.Close()
	a.observer(uint64(1000+i)).Read(a.ctx, name, c)
}

// lookUp looks keys up on nodes that are up.
func (a *arena) lookUp() {
	o := a.observer(4)
	o.LookUp(a.ctx, 100*time.Millisecond, func() (string, *node.Node) {
		name := plan.NodeName(o.Rand.IntN(a.plan.Nodes))
		n, _ := a.nodes[name].running()
		return name, n
	})
}

// commits returns up to which index each node knows the log to be committed.
func (a *arena) commits() map[string]uint64 {
	known := make(map[string]uint64)
	for name, s := range a.nodes {
		if n, _ := s.running(); n != nil {
			known[name] = n.Status().CommitIndex
		}
	}
	return known
}

// A told is an entry that a node considers committed.
type told struct {
	raft.Log
	node string
}

// writeLog records the entries that each node knew to be committed. If two nodes have different
// entries at one index, it records both, which the checkers reject.
func (a *arena) writeLog(commits map[string]uint64) {
	log, differ := make(map[uint64]told), make(map[uint64]told)
	commit := uint64(0)
	for _, s := range a.servers() {
		for i, disk := range s.disks {
			upTo := uint64(0)
			if i == len(s.disks)-1 {
				upTo = commits[s.name]
				commit = max(commit, upTo)
			}
			err := disk.Committed(upTo, func(entry raft.Log) {
				if had, known := log[entry.Index]; !known {
					log[entry.Index] = told{entry, s.name}
				} else if !sameEntry(&had.Log, &entry) {
					differ[entry.Index] = told{entry, s.name}
				}
			})
			if err != nil {
				a.fail("read the log of %s: %w", s.name, err)
			}
		}
	}
	for index := uint64(1); index <= commit; index++ {
		entry, known := log[index]
		if !known {
			a.fail("no disk has the committed entry %d", index)
			return
		}
		a.writeEntry(entry)
		if other, known := differ[index]; known {
			a.Record(history.Event{Kind: history.Sum, Node: entry.node, Index: index, Sum: describe(&entry.Log)})
			a.Record(history.Event{Kind: history.Sum, Node: other.node, Index: index, Sum: describe(&other.Log)})
		}
	}
}

func sameEntry(a, b *raft.Log) bool {
	return a.Term == b.Term && a.Type == b.Type && bytes.Equal(a.Data, b.Data)
}

// describe returns the text that replaces the checksum when two committed entries differ.
func describe(entry *raft.Log) string {
	return fmt.Sprintf("entry of term %d, type %v, %x", entry.Term, entry.Type, entry.Data)
}

// storedAt returns when an entry was first stored on any disk.
func (a *arena) storedAt(entry *raft.Log) (first time.Duration) {
	for _, s := range a.servers() {
		for _, disk := range s.disks {
			if at, known := disk.storedAt(entry); known && (first == 0 || at.Sub(a.start) < first) {
				first = at.Sub(a.start)
			}
		}
	}
	return first
}

func (a *arena) writeEntry(entry told) {
	if entry.Type != raft.LogCommand {
		return
	}
	events, err := workload.LogEvents(&entry.Log, a.storedAt(&entry.Log))
	if err != nil {
		a.fail("%w", err)
	}
	for _, e := range events {
		a.Record(e)
	}
}

// waiters counts the acquires that wait at leaders. None may remain after the replicas have
// stopped.
func (a *arena) waiters() int {
	places := 0
	for _, s := range a.nodes {
		if n, _ := s.running(); n != nil {
			places += n.Status().Waiting
		}
	}
	return places
}

// leaks counts the resources that remain after everything has been closed.
func (a *arena) leaks(waiters int) {
	time.Sleep(time.Minute)
	synctest.Wait()
	a.goroutines()
	conns, listeners := a.net.open()
	files := 0
	for _, s := range a.servers() {
		for _, disk := range s.disks {
			files += disk.uses()
		}
	}
	timers := 0
	for _, c := range a.clocks {
		timers += c.pending()
	}
	for _, left := range []struct {
		of string
		n  int
	}{{"waiters", waiters}, {"connections", conns}, {"listeners", listeners}, {"files", files}, {"timers", timers}} {
		a.Record(history.Event{Kind: history.Leak, F: left.of, N: left.n})
	}
}

// goroutines counts the goroutines in the run's bubble.
func (a *arena) goroutines() {
	buf := make([]byte, 1<<22)
	stacks := strings.Split(string(buf[:runtime.Stack(buf, true)]), "\n\n")
	bubble := bubbleOf(stacks[0])
	n, example := 0, ""
	for _, stack := range stacks[1:] {
		root := strings.Contains(stack, "testingSynctestTest(") || strings.Contains(stack, "internal/synctest.Run(")
		if bubbleOf(stack) == bubble && !root {
			n, example = n+1, stack
		}
	}
	a.Record(history.Event{Kind: history.Leak, F: "goroutines", N: n, Msg: example})
}

// bubbleOf returns the bubble that a goroutine's stack names in its first
// line.
func bubbleOf(stack string) string {
	head, _, _ := strings.Cut(stack, "\n")
	_, bubble, _ := strings.Cut(head, "synctest bubble ")
	bubble, _, _ = strings.Cut(bubble, "]")
	bubble, _, _ = strings.Cut(bubble, ",")
	return bubble
}
