package node

import (
	"errors"
	"time"

	"example.com/tenure/node/internal/lifetime"
)

// stopAfter stops the node after its first failure. It does not block.
func (n *Node) stopAfter(err error) {
	replaced := n.cfg.Keeper != nil && (errors.Is(err, ErrRemoved) || errors.Is(err, ErrSuperseded))
	if !replaced { // otherwise the keeper logs what it does
		n.log.Error("the node stops", "error", err)
	}
	n.life.Stop(err)
	go n.teardown()
}

// Close hands leadership over if this node leads, and stops it. Stopping is not
// leaving: the node stays a member. Close returns within 5 s whatever the disk
// and the peers do; then the port is free, and nothing of the node runs but
// what a hung disk holds. It is safe to call again, and concurrently. The error
// is that of closing the storage.
func (n *Node) Close() error {
	if !n.allVotersStop() {
		n.raft.HandOver()
	}
	n.life.Close()
	return n.teardown()
}

// allVotersStop reports whether this replica stops after every voter has given up its seat. A handover
// would then only wait for voters that have exited.
func (n *Node) allVotersStop() bool {
	if n.cfg.Keeper == nil {
		return false
	}
	seats := n.cfg.Keeper.Seats()
	return seats.Closing && len(seats.Holders) == 0
}

// Bounds of the steps of a shutdown. With those of package consensus and the two seconds of
// the storage, they are well under 5 s.
const (
	goroutineTime = 300 * time.Millisecond
	logTime       = 300 * time.Millisecond
)

// teardown stops what open started, once, and waits until it has stopped.
func (n *Node) teardown() error {
	var err error
	if n.closing.CompareAndSwap(false, true) { // no sync.Once: time stands still for who waits for its lock, where time is virtual
		err = n.shutdown()
		n.lines.Flush(logTime)
		close(n.closed)
	}
	<-n.closed
	return err
}

// shutdown goes from the outside in: no more requests, no more proposals, no
// Raft, no storage. Raft is given nothing to answer that it could forget, since
// its futures may never be answered after a shutdown.
func (n *Node) shutdown() error {
	n.life.Stop(ErrClosed)
	<-n.returned // a node that fails while it is opened is torn down afterwards
	if n.port == nil {
		return n.closeStorage()
	}
	n.http.Close()
	awaitRaft := n.raft.Shutdown()
	n.conns.Close()
	n.ring.Close()
	err := n.port.Close()
	awaitRaft()
	if !lifetime.Within(goroutineTime, n.life.Wait) {
		n.log.Warn("a goroutine of the node did not stop in time")
	}
	if closing := n.closeStorage(); closing != nil {
		return closing
	}
	return err
}

func (n *Node) closeStorage() error {
	if n.guard == nil {
		return nil
	}
	return n.guard.Close()
}
