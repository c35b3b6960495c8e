package port

import (
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/hashicorp/raft"
)

// inspect passes requests of peers on to Raft, one at a time. Raft would not
// take a second one meanwhile; waiting for its answer makes sure that the
// checks of the next one see all that it changed.
func (t *Transport) inspect() {
	for {
		select {
		case rpc := <-t.NetworkTransport.Consumer():
			if err := t.check(rpc.Command); err != nil {
				t.refuse(rpc, err)
				continue
			}
			t.hear(rpc.Command)
			t.prepareAppend(rpc.Command)
			t.pass(rpc)
		case <-t.stop:
			return
		}
	}
}

// hear tells the node how far a leader says that the log is committed.
func (t *Transport) hear(command any) {
	req, ok := command.(*raft.AppendEntriesRequest)
	if ok && t.config.Heard != nil && committedTerm(req) == req.Term {
		t.config.Heard(req.Term, req.LeaderCommitIndex)
	}
}

// prepareAppend adjusts a request with entries or a commit index before Raft sees it.
func (t *Transport) prepareAppend(command any) {
	req, ok := command.(*raft.AppendEntriesRequest)
	if !ok {
		return
	}
	// Raft would commit up to the end of its own log. Entries behind the request's end have not been
	// compared with the leader's, and may be a former leader's.
	req.LeaderCommitIndex = min(req.LeaderCommitIndex, req.PrevLogEntry+uint64(len(req.Entries)))
	if t.followsSnapshot(req) {
		req.PrevLogEntry = 0 // Raft then compares only the request's own entries.
	}
}

// committedTerm returns the term of the entry up to which the leader says that
// the log is committed, 0 if the request doesn't tell.
func committedTerm(req *raft.AppendEntriesRequest) uint64 {
	switch last := len(req.Entries) - 1; {
	case req.LeaderCommitIndex == req.PrevLogEntry:
		return req.PrevLogTerm
	case req.LeaderCommitIndex < req.PrevLogEntry || last < 0:
		return 0
	default: // terms never fall, and none is above the leader's
		return req.Entries[min(req.LeaderCommitIndex-req.PrevLogEntry-1, uint64(last))].Term
	}
}

// pass hands a request to Raft and its answer back.
func (t *Transport) pass(rpc raft.RPC) {
	t.prepareVote(rpc.Command)
	answer := make(chan raft.RPCResponse, 1)
	on := raft.RPC{Command: rpc.Command, Reader: t.watched(rpc), RespChan: answer}
	to := t.checked
	durable := make(chan raft.RPCResponse, 1)
	late := time.NewTicker(t.config.Timeout)
	defer late.Stop()
	for {
		select {
		case to <- on:
			to = nil
		case resp := <-answer:
			if vote, ok := resp.Response.(*raft.RequestVoteResponse); ok && !vote.Granted && t.config.Refused != nil {
				t.config.Refused(vote.Term)
			}
			t.noteInstalled(rpc.Command, resp)
			t.afterTermStored(resp, durable)
		case resp := <-durable:
			rpc.RespChan <- resp // has room for the only one
			return
		case <-late.C:
			t.turnAway()
		case <-t.stop:
			return
		}
	}
}

// afterTermStored delivers a response once Raft's term is on the disk. It does not block.
func (t *Transport) afterTermStored(resp raft.RPCResponse, to chan<- raft.RPCResponse) {
	if t.config.Terms == nil || !t.config.Terms.TermPending() {
		to <- resp
		return
	}
	go func() { // Close must not wait for a hung disk
		if err := t.config.Terms.StoreTerm(); err != nil {
			to <- raft.RPCResponse{Error: err}
			return
		}
		to <- resp
	}()
}

var errBusy = errors.New("this node has been busy with another request for too long")

// turnAway answers the requests that wait with an error. A disk may hang for hours:
// whoever asks gives up and asks again over another connection, and each would stay
// until Raft is free.
func (t *Transport) turnAway() {
	for {
		select {
		case rpc := <-t.NetworkTransport.Consumer():
			t.answerError(rpc, errBusy)
		default:
			return
		}
	}
}

// refuse answers a request that no peer should send.
func (t *Transport) refuse(rpc raft.RPC, err error) {
	t.config.Logger.Error("refused a request of a peer", "error", err)
	t.answerError(rpc, err)
}

// answerError answers a request with an error. What follows it on the stream is a
// snapshot, which must not be taken for requests: it is read to its end, on a
// goroutine that a stalled sender may keep for a while.
func (t *Transport) answerError(rpc raft.RPC, err error) {
	reader := t.watched(rpc)
	if reader == nil {
		rpc.Respond(nil, err)
		return
	}
	t.running.Go(func() {
		_, _ = io.Copy(io.Discard, reader)
		rpc.Respond(nil, err)
	})
}

// watched returns the reader of a request's snapshot, whose sender is cut off
// when it stalls, or nil if there is none. Raft reads it on its main loop and
// without a deadline: a leader that lost its power in the middle would keep
// this node from electing another one.
func (t *Transport) watched(rpc raft.RPC) io.Reader {
	if rpc.Reader == nil {
		return nil
	}
	install, ok := rpc.Command.(*raft.InstallSnapshotRequest)
	if !ok {
		return rpc.Reader
	}
	from := string(t.DecodePeer(install.Addr))
	return &watchedReader{from: rpc.Reader, patience: t.config.SnapshotPatience, stalled: func() {
		t.config.Logger.Error("a snapshot stalled: disconnecting its sender", "from", from)
		t.streams.closeFrom(from)
	}}
}

// A watchedReader calls stalled when one Read takes longer than patience.
type watchedReader struct {
	from     io.Reader
	patience time.Duration
	stalled  func()
}

func (r *watchedReader) Read(p []byte) (int, error) {
	timer := time.AfterFunc(r.patience, r.stalled)
	defer timer.Stop()
	return r.from.Read(p)
}

// maxTerm bounds the terms and indexes of a peer. No cluster lives long enough
// to reach it, and beyond it they would overflow.
const maxTerm = 1 << 62

// outdated is how the refusal of an old snapshot begins. Its sender knows it by
// this text: hashicorp/raft carries errors as nothing else.
const outdated = "a snapshot is older than what it should replace"

// check says what is wrong with a request of a peer. hashicorp/raft panics, on a
// goroutine of its own and so for the whole process, on
//
//   - a nil entry,
//   - a configuration that it can't decode,
//   - an entry of an unknown type, once it is committed,
//   - a gap in the log, once it has to apply what is missing: one that entries
//     leave, or that a snapshot opens which is older than what was applied.
//
// What can come from no leader is refused as well, although it would not panic.
// node/internal/consensus/README.md lists its other panics. Only a second leader of one term can
// provoke one of them.
// What panics in decoding a message the codec returns as an error, and it
// allocates only as bytes come; their number is not bounded, since a peer that
// got this far is a node of this cluster.
func (t *Transport) check(command any) error {
	switch req := command.(type) {
	case *raft.AppendEntriesRequest:
		return t.checkAppend(req)
	case *raft.InstallSnapshotRequest:
		return t.checkInstall(req)
	case *raft.RequestVoteRequest:
		return checkPosition(req.Term, req.LastLogIndex, req.LastLogTerm)
	case *raft.RequestPreVoteRequest:
		return checkPosition(req.Term, req.LastLogIndex, req.LastLogTerm)
	case *raft.TimeoutNowRequest:
		return nil
	}
	return fmt.Errorf("a request of type %T", command)
}

// checkPosition checks where a peer says that a log ends, or goes on.
func checkPosition(term, index, logTerm uint64) error {
	if term > maxTerm || index > maxTerm || logTerm > term {
		return fmt.Errorf("term %d, with an entry %d of term %d, is impossible", term, index, logTerm)
	}
	return nil
}

func (t *Transport) checkAppend(req *raft.AppendEntriesRequest) error {
	if err := checkPosition(req.Term, req.PrevLogEntry, req.PrevLogTerm); err != nil {
		return err
	}
	index, term := req.PrevLogEntry, req.PrevLogTerm
	for _, entry := range req.Entries {
		index++
		if err := checkEntry(entry, index, term, req.Term); err != nil {
			return fmt.Errorf("entry %d: %w", index, err)
		}
		term = entry.Term
	}
	if len(req.Entries) == 0 {
		return nil
	}
	return t.config.CheckEntries(req.Entries)
}

// checkEntry checks the entry that should be at an index, after one of the term
// before, from a leader of the term of now.
func checkEntry(entry *raft.Log, index, before, now uint64) error {
	switch {
	case entry == nil:
		return errors.New("it is missing")
	case entry.Index != index:
		return fmt.Errorf("its index is %d", entry.Index)
	case entry.Term == 0 || entry.Term < before || entry.Term > now:
		return fmt.Errorf("its term is %d, after %d and from a leader of term %d", entry.Term, before, now)
	}
	switch entry.Type {
	case raft.LogCommand, raft.LogNoop, raft.LogBarrier:
		return nil
	case raft.LogConfiguration:
		return checkConfiguration(entry.Data)
	}
	return fmt.Errorf("its type, %d, is unknown", entry.Type)
}

func (t *Transport) checkInstall(req *raft.InstallSnapshotRequest) error {
	if err := checkPosition(req.Term, req.LastLogIndex, req.LastLogTerm); err != nil {
		return err
	}
	applied, known := t.config.Applied()
	switch {
	case !known:
		return errors.New("a snapshot, when Raft has not started")
	case req.LastLogIndex <= applied:
		// The leader has repeated it, or newer ones have overtaken it. Raft would
		// go back to it, and then miss the entries in between.
		return fmt.Errorf("%s: it ends at entry %d, when entry %d is applied", outdated, req.LastLogIndex, applied)
	case !t.streams.anyFrom(string(t.DecodePeer(req.Addr))):
		return fmt.Errorf("a snapshot in the name of %q, where no stream comes from", req.Addr)
	case req.SnapshotVersion != raft.SnapshotVersionMax:
		return fmt.Errorf("a snapshot of version %d", req.SnapshotVersion)
	case req.Size < 0 || req.LastLogTerm == 0 || req.ConfigurationIndex > req.LastLogIndex:
		return fmt.Errorf("a snapshot of %d bytes, up to entry %d of term %d, with the configuration of entry %d, is impossible",
			req.Size, req.LastLogIndex, req.LastLogTerm, req.ConfigurationIndex)
	}
	if err := checkConfiguration(req.Configuration); err != nil {
		return fmt.Errorf("a snapshot: %w", err)
	}
	return nil
}

// checkConfiguration checks that data is a configuration which a leader can
// have made: one that it checks in the same way.
func checkConfiguration(data []byte) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("its configuration can't be decoded: %v", p)
		}
	}()
	voters := 0
	ids, addrs := make(map[raft.ServerID]bool), make(map[raft.ServerAddress]bool)
	for _, server := range raft.DecodeConfiguration(data).Servers {
		if server.ID == "" || server.Address == "" || ids[server.ID] || addrs[server.Address] {
			return fmt.Errorf("its configuration has server %q at %q, which is empty or there twice", server.ID, server.Address)
		}
		ids[server.ID], addrs[server.Address] = true, true
		switch server.Suffrage {
		case raft.Voter:
			voters++
		case raft.Nonvoter:
		default:
			return fmt.Errorf("its configuration gives server %q the unknown suffrage %d", server.ID, server.Suffrage)
		}
	}
	if voters == 0 {
		return errors.New("its configuration has no voter")
	}
	return nil
}
