package virtual

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"example.com/tenure"
	"example.com/tenure/jepsen-lite/plan"
	"example.com/tenure/node"
)

// These are the time limits of a membership change.
const (
	changeTakes = time.Second      // for one attempt
	changeEnds  = 90 * time.Second // for all attempts, which other faults can delay
	changePause = 100 * time.Millisecond
)

// changeMembers removes nodes from the cluster, each while a majority of the
// others is up. They join it again with empty disks.
func (a *arena) changeMembers(_ *plan.Fault, names []string) func() {
	if !a.mayChange() {
		a.note("nobody was removed: another change of the members is under way")
		return nil
	}
	for _, name := range names {
		s := a.nodes[name]
		s.excuse()
		if a.mayLeave(name) {
			a.replaceDisk(s)
		} else {
			a.note(name + " was not removed: too many others are down")
		}
	}
	return func() {
		for _, name := range names {
			a.restart(a.nodes[name])
			a.awaitMember(a.nodes[name])
		}
		<-a.changing
	}
}

// mayChange tries to take the lock for membership changes. Two concurrent changes could wait
// for each other, because a node joins through another running member.
func (a *arena) mayChange() bool {
	select {
	case a.changing <- struct{}{}:
		return true
	default:
		return false
	}
}

// mayLeave reports whether a majority of all nodes is up without this one.
func (a *arena) mayLeave(name string) bool {
	up := 0
	for other, s := range a.nodes {
		if n, run := s.running(); other != name && n != nil && s.stands(run) {
			up++
		}
	}
	return up > a.plan.Nodes/2
}

// replaceDisk removes a node from the cluster and gives it an empty disk. The
// caller keeps it down, and lets it join anew with restart.
func (a *arena) replaceDisk(s *server) {
	if !a.remove(s) {
		return
	}
	s.turn <- struct{}{}
	s.crash()
	s.insertDisk()
	s.mu.Lock()
	s.joins = true
	s.mu.Unlock()
	<-s.turn
}

// remove removes a member and reports whether that succeeded.
func (a *arena) remove(s *server) bool {
	return a.untilDone("remove "+s.name, func(ctx context.Context, n *node.Node) error {
		if err := n.Remove(ctx, s.name); err != nil && !errors.Is(err, tenure.ErrInvalid) { // no member any more
			return err
		}
		return a.lists(ctx, n, s.name, false)
	}, s.name)
}

// awaitMember waits until a node is a voter, and fails the run if it does not
// become one.
func (a *arena) awaitMember(s *server) {
	a.untilDone(s.name+" joins", func(ctx context.Context, n *node.Node) error { return a.lists(ctx, n, s.name, true) }, "")
}

// untilDone makes the call on each running node except the one named by but, until it succeeds.
// If it does not succeed in time, untilDone fails the run and returns false.
func (a *arena) untilDone(what string, call func(context.Context, *node.Node) error, but string) bool {
	err := fmt.Errorf("no node is up")
	for until := a.Now() + changeEnds; a.Now() < until && a.ctx.Err() == nil; a.sleep(changePause) {
		for name, s := range a.nodes {
			n, _ := s.running()
			if n == nil || name == but {
				continue
			}
			ctx, cancel := context.WithTimeout(a.ctx, a.allowing(changeTakes))
			err = call(ctx, n)
			cancel()
			if err == nil {
				return true
			}
		}
	}
	if a.ctx.Err() == nil {
		a.fail("%s: not done within %v: %w", what, changeEnds, err)
	}
	return false
}

// lists checks that the node is a voter if wanted is true, and otherwise that it is not a
// member.
func (a *arena) lists(ctx context.Context, n *node.Node, name string, wanted bool) error {
	members, err := n.Members(ctx)
	if err != nil {
		return err
	}
	for _, m := range members {
		if m.ID == name && !wanted || m.ID == name && m.Voter {
			if wanted {
				return nil
			}
			return fmt.Errorf("%s is a member", name)
		}
	}
	if wanted {
		return fmt.Errorf("%s is no voter", name)
	}
	return nil
}

// joinList returns the value of [node.Config.Join] for a node: the leader's address, followed by
// those of all other nodes. One address is not enough, because the only member may be down now.
func (a *arena) joinList(joiner string) string {
	var addrs []string
	if leader := a.leader(); leader != "" && leader != joiner {
		addrs = append(addrs, a.nodes[leader].addr())
	}
	for i := range a.plan.Nodes {
		if name := plan.NodeName(i); name != joiner {
			addrs = append(addrs, addr(name))
		}
	}
	return strings.Join(addrs, ",")
}

// loseDisks restarts nodes with empty disks and unchanged flags. It skips a node unless the
// other running nodes are a majority.
func (a *arena) loseDisks(_ *plan.Fault, names []string) func() {
	if !a.mayChange() {
		a.note("no disk was lost: another change of the members is under way")
		return nil
	}
	var lost []*server
	for _, name := range names {
		if s := a.nodes[name]; a.mayLeave(name) {
			a.bringDown(s)
			s.turn <- struct{}{}
			s.insertDisk()
			<-s.turn
			lost = append(lost, s)
		} else {
			a.note(name + " has kept its disk: too many others are down")
		}
	}
	return func() {
		for _, s := range lost {
			a.restart(s)
			a.letInAgain(s)
		}
		<-a.changing
	}
}

// letInAgain waits until a node with an empty disk has automatically replaced its previous
// incarnation.
func (a *arena) letInAgain(s *server) {
	a.untilDone(s.name+" is let in again", func(ctx context.Context, n *node.Node) error {
		self, _ := s.running()
		if self == nil {
			return fmt.Errorf("%s is down", s.name)
		}
		if self.Status().ClusterID == "" {
			return fmt.Errorf("%s waits: %s", s.name, self.Status().WaitsFor)
		}
		return a.lists(ctx, n, s.name, true)
	}, s.name)
}

// restore destroys the disks of a majority. It then restores the newest remaining data
// directory or, if none remains, a backup from one TTL earlier. The other nodes join with empty
// disks. The fault is healed when the restored cluster grants leases.
func (a *arena) restore(_ *plan.Fault, lost []string) func() {
	if !a.mayChange() {
		a.note("no quorum was lost: another change of the members is under way")
		return nil
	}
	a.restored.Store(true)
	var newest node.BackupInfo
	var backup []byte
	take := func(from func(w io.Writer) (node.BackupInfo, error)) error {
		var b bytes.Buffer
		info, err := from(&b)
		if err == nil && cmp.Or(cmp.Compare(info.Term, newest.Term), cmp.Compare(info.Index, newest.Index)) > 0 {
			newest, backup = info, b.Bytes()
		}
		return err
	}
	if len(lost) == a.plan.Nodes {
		a.untilDone("take a backup", func(ctx context.Context, n *node.Node) error {
			return take(func(w io.Writer) (node.BackupInfo, error) { return n.Backup(ctx, w) })
		}, "")
		a.sleep(time.Duration(a.plan.TTL)) // what is granted now is not in it
	}
	first := a.nodes[lost[0]]
	for name, s := range a.nodes {
		a.bringDown(s)
		if slices.Contains(lost, name) {
			continue
		}
		s.turn <- struct{}{}
		err := take(func(w io.Writer) (node.BackupInfo, error) { return node.BackupStopped(a.ctx, s.disk(), w) })
		<-s.turn
		if err != nil {
			a.note("the folder of " + name + " is of no use: " + err.Error()) // a bit is flipped in it
		}
	}
	if backup != nil {
		for _, s := range a.nodes {
			s.turn <- struct{}{}
			s.insertDisk()
			s.mu.Lock()
			s.joins = s != first
			s.mu.Unlock()
			<-s.turn
		}
		restored, err := node.Restore(a.ctx, bytes.NewReader(backup), node.RestoreConfig{
			ID: first.name, Storage: first.disk(), Network: a.net.Host("operator"), Now: epochsBegin.Add(a.Now()),
		})
		if err != nil {
			a.fail("restore: %w", err)
		}
		a.note(fmt.Sprintf("%s is restored from entry %d of term %d: every epoch is above %d", first.name, newest.Index, newest.Term, restored.EpochBase))
	}
	return func() {
		a.restart(first)
		for _, s := range a.nodes {
			if s != first {
				a.restart(s)
			}
			a.awaitMember(s)
		}
		a.sleep(newest.LargestTTL)
		<-a.changing
	}
}

// epochsBegin is the start of the run on the clock that a restore uses. The bubble's own date
// is too early for epochs to rise with it.
var epochsBegin = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

// move restarts nodes at another address, and at their own when it is healed. All nodes may
// move, because the peer list finds those that have returned.
func (a *arena) move(_ *plan.Fault, names []string) func() {
	to := func(moved bool) {
		for _, name := range names {
			s := a.nodes[name]
			a.bringDown(s)
			s.setMoved(moved)
			a.restart(s)
		}
	}
	to(true)
	return func() { to(false) }
}

func (s *server) setMoved(moved bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.moved = moved
}

// awaitHealthy waits until every node is ready and is listed as a voter at its
// current address. It fails the run and returns false if that takes too long.
func (a *arena) awaitHealthy() bool {
	return a.untilDone("wait for a healthy cluster", func(ctx context.Context, n *node.Node) error {
		members, err := n.Members(ctx)
		if err != nil {
			return err
		}
		for name, s := range a.nodes {
			self, _ := s.running()
			if self == nil || !slices.ContainsFunc(members, func(m tenure.Member) bool { return m.ID == name && m.Voter && m.Addr == s.addr() }) {
				return fmt.Errorf("%s is not a running voter at %s", name, s.addr())
			}
			if err := self.Ready(); err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
		}
		return nil
	}, "")
}
