package port

import (
	"cmp"
	"errors"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"example.com/tenure/internal/wire"
)

// ErrSilenced is the answer to what Raft sends while the node is silenced.
var ErrSilenced = errors.New("not sent: this node's disk is stalled")

var (
	errResigned = errors.New("not sent: this node has given up its leadership")
	errRejected = errors.New("the follower rejected the request")
)

// A TransportConfig describes a [Transport]. All but the durations,
// SnapshotOutdated and the Logger is required.
type TransportConfig struct {
	// Timeout is how long a request to a peer may take; a snapshot may take so
	// long for each 256 KiB. 0 is one second.
	Timeout time.Duration
	// TimeoutFor, if not nil, returns the timeout that currently replaces Timeout for a
	// server. It must not block.
	TimeoutFor func(server raft.ServerID) time.Duration
	// Excuses, if not nil, reports whether a leader still counts a follower that has not
	// responded for the given time. It is called once per ExcuseInterval while a heartbeat
	// is in flight, and must not block.
	Excuses        func(silence time.Duration) bool
	ExcuseInterval time.Duration
	// QuietFor is how long after it was sent an accepted request replaces heartbeats.
	QuietFor time.Duration
	// RepeatEvery is how often an idle leader repeats its commit index. It is at most QuietFor,
	// and requires calls of [Transport.Appended].
	RepeatEvery time.Duration
	// Terms, if not nil, is a stable store that delays the write of a new term.
	Terms TermStore
	// Find says which node and incarnation a server of Raft's configuration is,
	// and at which addresses it may be, the likeliest first. Whoever else answers
	// there is refused. It must not block.
	Find func(server raft.ServerID) (id, incarnation string, addrs []string)
	// Cleared, if not nil, delays all streams until it is closed.
	Cleared <-chan struct{}
	// CheckPeer, if not nil, returns why a stream from or to a peer is refused.
	// It may block.
	CheckPeer func(peer wire.Hello) error
	// Withhold, if not nil, reports whether a server must not receive entries
	// yet. It must not block.
	Withhold func(server raft.ServerID) bool
	// AnyVoter, if not nil, returns a voter of this node's newest configuration,
	// or "" if it has none. It must not block.
	AnyVoter func() raft.ServerID
	// Needs says whether this node still leads in a term, and a server is a member.
	// It must not block.
	Needs func(server raft.ServerID, term uint64) bool
	// Silenced says that nothing may be sent now, because the disk hangs: what
	// Raft sends then fails at once, and the others elect a leader.
	Silenced func() bool
	// CheckEntries says what is wrong with entries from a leader, of which
	// none is nil, before Raft sees them. It may stop the node.
	CheckEntries func(entries []*raft.Log) error
	// Stored blocks until this node's own disk has its log up to an index, and is
	// asked before Raft hears that a follower has it; nil is at once.
	Stored func(index uint64) error
	// Applied returns raft.Raft's AppliedIndex, or false before there is one.
	Applied func() (index uint64, known bool)
	// Heard is called, if it is not nil, with a leader's term and commit index,
	// for each of its requests that says that an entry of this term is
	// committed, before Raft sees it. A leader that has committed none yet may
	// know less than what earlier ones did: nothing, after a restart. It must
	// not block.
	Heard func(term, commit uint64)
	// Responded, if not nil, is called when a server responds to a heartbeat or accepts
	// entries. It must not block.
	Responded func(server raft.ServerID)
	// Replicating, if not nil, is called before each request that replicates the log. The function
	// that it returns then gets the reason why the server did not take the request, or nil. Neither
	// may block.
	Replicating func(server raft.ServerID, term uint64) (done func(failure error))
	// Resigned, if not nil, reports whether this node has given up its leadership of a term. It
	// then sends nothing as that leader, so the others elect a new one. It must not block.
	Resigned func(term uint64) bool
	// Yields, if not nil, reports whether this node lets the other voters win elections. It
	// must not block.
	Yields func() bool
	// Left is called, if it is not nil, when the last stream that the peer at an
	// address had opened has ended. It must not block.
	Left func(addr string)
	// Refused is called, if it is not nil, when this node has refused a candidate
	// its vote. It must not block.
	Refused func(term uint64)
	// OtherCluster is called, if it is not nil, with whoever answered at the address
	// of a member and belongs to another cluster.
	OtherCluster func(peer wire.Hello)
	// SnapshotPatience is how long the bytes of an incoming snapshot may stay
	// away before its sender is cut off, since Raft does nothing else
	// meanwhile; 0 is five seconds.
	SnapshotPatience time.Duration
	// LogBase is the end of the stored snapshot if the log lacks that entry, and otherwise zero.
	LogBase Position
	// SnapshotOutdated, if not nil, is called whenever a follower refuses this leader's snapshot
	// because it has applied all of it. The node should then commit an entry and take a snapshot,
	// because a follower of 0.12.0 or earlier may accept nothing else. It must not block.
	SnapshotOutdated func()
	Logger           hclog.Logger // nil is nowhere
}

// A TermStore writes Raft's current term on demand. The transport sends no response and no
// vote request before that.
type TermStore interface {
	// TermPending reports whether the term may not be on the disk yet. It must not block.
	TermPending() bool
	// StoreTerm blocks until the term is on the disk.
	StoreTerm() error
}

func (c TransportConfig) withDefaults() TransportConfig {
	c.Timeout = cmp.Or(c.Timeout, time.Second)
	if c.TimeoutFor == nil {
		c.TimeoutFor = func(raft.ServerID) time.Duration { return c.Timeout }
	}
	if c.Replicating == nil {
		c.Replicating = func(raft.ServerID, uint64) func(error) { return func(error) {} }
	}
	if c.Resigned == nil {
		c.Resigned = func(uint64) bool { return false }
	}
	c.SnapshotPatience = cmp.Or(c.SnapshotPatience, 5*time.Second)
	c.Logger = cmp.Or(c.Logger, hclog.NewNullLogger())
	return c
}

// A Transport is hashicorp/raft's NetworkTransport over a port's streams, with
// what that leaves open:
//
//   - A server is looked for by its id, wherever it may be: the configuration can
//     have its new address only once a leader was elected, to which this one may
//     be needed.
//   - Heartbeats take no short cut around Raft's main loop, where they can
//     corrupt the log (hashicorp/raft#695).
//   - What comes in is checked before Raft sees it: see [Transport.Consumer].
//   - A node whose disk hangs falls silent.
//   - Close closes its connections, which ends the requests in flight. It does not
//     wait for a write to the disk.
//
// It embeds the NetworkTransport, so that methods which Raft looks for by type
// assertion, as RequestPreVote, are there.
type Transport struct {
	*raft.NetworkTransport
	config  TransportConfig
	streams *streams
	checked chan raft.RPC
	once    sync.Once
	stop    chan struct{}
	running sync.WaitGroup
	current sync.Map // see Current: a time.Time by raft.ServerID
	yields  yielding
	quiet   quietPeers
	notices sync.Map // an acceptedNotice for each raft.ServerID
	logEnd  logEnd

	unanswered sync.Map // the latest *beat by raft.ServerID, unless the server has responded to it
	outdated   sync.Map // by raft.ServerID, the latest snapshotOffer that the server has refused as outdated

	logBase Position // see prepareAppend; only inspect's goroutine uses it
}

// MaxPool is how many idle connections are kept for each peer: one for
// heartbeats, one for entries, one for votes.
const MaxPool = 3

// NewTransport starts the port's transport for Raft. Streams of Raft's are
// refused before. There is one at a time; closing the port closes its
// connections, but the caller must call its Close, which raft.Raft's Shutdown
// does as well.
func (p *Port) NewTransport(config TransportConfig) *Transport {
	config = config.withDefaults()
	t := &Transport{
		config:  config,
		streams: newStreams(p, config),
		checked: make(chan raft.RPC),
		stop:    make(chan struct{}),
		logBase: config.LogBase,
	}
	t.NetworkTransport = raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream:                  t.streams,
		ServerAddressProvider:   byID{},
		MaxPool:                 MaxPool,
		MaxRPCsInFlight:         1, // no pipelining: hashicorp/raft#612
		Timeout:                 config.Timeout,
		Logger:                  config.Logger,
		MsgpackUseNewTimeFormat: true,
	})
	t.running.Go(t.inspect)
	p.streams.Store(t.streams)
	return t
}

// byID has the NetworkTransport dial, and keep connections, by the ids of servers.
type byID struct{}

func (byID) ServerAddr(server raft.ServerID) (raft.ServerAddress, error) {
	return raft.ServerAddress(server), nil
}

// EncodePeer is raft.Transport's. It is how Raft tells its own address.
func (t *Transport) EncodePeer(_ raft.ServerID, addr raft.ServerAddress) []byte { return []byte(addr) }

// DecodePeer is raft.Transport's. An address for which Raft is to vote has the server's id behind it.
func (t *Transport) DecodePeer(peer []byte) raft.ServerAddress {
	addr, _, _ := strings.Cut(string(peer), peerMark)
	return raft.ServerAddress(addr)
}

// peerMark is in no address.
const peerMark = " "

// Consumer is raft.Transport's. The requests on it have been checked: their
// entries follow each other and the previous one, are of known types, and pass
// CheckEntries; their configurations are ones that a leader makes; and a
// snapshot is not older than what was applied. The others are answered with an
// error. They come one at a time, each after the answer to the one before.
func (t *Transport) Consumer() <-chan raft.RPC { return t.checked }

// SetHeartbeatHandler is raft.Transport's, and does nothing: heartbeats go the
// way of all requests.
func (t *Transport) SetHeartbeatHandler(func(raft.RPC)) {}

// Close is raft.WithClose's. It closes all streams and waits for what runs. It
// is safe to call again.
func (t *Transport) Close() error {
	t.once.Do(func() {
		close(t.stop)
		t.streams.port.streams.CompareAndSwap(t.streams, nil)
		_ = t.NetworkTransport.Close() // closes the streams, and has no error
		t.CloseStreams()
	})
	t.running.Wait()
	return nil
}

// AppendEntries is raft.Transport's.
func (t *Transport) AppendEntries(id raft.ServerID, target raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if t.config.Silenced() {
		return ErrSilenced
	}
	if t.config.Resigned(req.Term) {
		return errResigned
	}
	if isHeartbeat(req) {
		return t.heartbeat(id, target, req, resp)
	}
	if t.holdRepetition(id, req) {
		*resp = raft.AppendEntriesResponse{Term: req.Term, Success: true} // without entries, it commits nothing
		return nil
	}
	if hasUncommittedRemoval(req, id) || t.config.Withhold != nil && t.config.Withhold(id) {
		return errWithheld
	}
	done := t.config.Replicating(id, req.Term)
	began := time.Now()
	sent, tries := *req, 0
	send := func() error {
		tries++
		if tries > 1 {
			// How far the log was committed when the peer went away, perhaps hours ago: with that
			// much it would take itself to have caught up. Raft's next request has the present index.
			sent.LeaderCommitIndex = 0
		}
		return t.NetworkTransport.AppendEntries(id, target, &sent, resp)
	}
	err := t.reach(id, req.Term, func() error {
		if len(req.Entries) == 0 {
			return send()
		}
		return t.again(id, send)
	})
	// NoRetryBackoff marks a mismatch of the logs, which Raft resolves with older entries.
	done(failure(err, resp.Success || resp.NoRetryBackoff || resp.Term > req.Term))
	if err != nil {
		t.awaitHeartbeat(id, req.Term)
		return err
	}
	if !resp.Success {
		return nil
	}
	t.unanswered.Delete(id)
	if t.config.Responded != nil {
		t.config.Responded(id)
	}
	// Raft records the contact only after Stored, so heartbeats must continue until then.
	defer func() { t.quiet.extend(id, t.config.QuietFor-time.Since(began)) }()
	if tries == 1 && req.PrevLogEntry+uint64(len(req.Entries)) >= req.LeaderCommitIndex {
		t.current.Store(id, time.Now())
	}
	if n, ok := noticeOf(&sent); ok {
		t.notices.Store(id, acceptedNotice{n, began})
	}
	if len(req.Entries) == 0 || t.config.Stored == nil {
		return nil
	}
	return t.config.Stored(req.Entries[len(req.Entries)-1].Index)
}

// failure returns why a server did not take a request that replicates the log, or nil.
func failure(err error, taken bool) error {
	if err == nil && !taken {
		return errRejected
	}
	return err
}

// Current returns when a server last told this leader that it has all committed
// entries. A leader asks each again and again, also while nothing is written.
func (t *Transport) Current(server raft.ServerID) time.Time {
	at, _ := t.current.Load(server)
	last, _ := at.(time.Time)
	return last
}

// AppendEntriesPipeline is raft.Transport's. There is no pipeline: it can hang
// (hashicorp/raft#612), and its answers would not wait for this node's own disk.
func (t *Transport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

// isHeartbeat tells Raft's heartbeats from what replicates the log: only they
// say nothing of the log at all.
func isHeartbeat(req *raft.AppendEntriesRequest) bool {
	return len(req.Entries) == 0 && req.PrevLogEntry == 0 && req.LeaderCommitIndex == 0
}

// RequestVote is raft.Transport's.
func (t *Transport) RequestVote(id raft.ServerID, target raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	if t.config.Silenced() {
		return ErrSilenced
	}
	if t.config.Terms != nil {
		if err := t.config.Terms.StoreTerm(); err != nil {
			return err
		}
	}
	t.yields.reset()
	return t.again(id, func() error { return t.NetworkTransport.RequestVote(id, target, req, resp) })
}

// RequestPreVote is raft.WithPreVote's.
func (t *Transport) RequestPreVote(id raft.ServerID, target raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	if t.config.Silenced() {
		return ErrSilenced
	}
	err := t.again(id, func() error { return t.NetworkTransport.RequestPreVote(id, target, req, resp) })
	if err == nil && t.config.Yields != nil && t.config.Yields() {
		resp.Granted = t.yields.counts(id, resp.Granted)
	}
	return err
}

// TimeoutNow is raft.Transport's.
func (t *Transport) TimeoutNow(id raft.ServerID, target raft.ServerAddress, req *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse) error {
	if t.config.Silenced() {
		return ErrSilenced
	}
	return t.NetworkTransport.TimeoutNow(id, target, req, resp)
}

// Stand has this node's Raft stand for election at once, as if the leader had
// asked for it: no pre-vote, and voters that know a leader vote all the same. It
// returns false if Raft is busy with something else for longer than patience,
// and then nothing comes of it.
func (t *Transport) Stand(patience time.Duration) bool {
	request := raft.RPC{
		Command:  &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}},
		RespChan: make(chan raft.RPCResponse, 1), // nobody reads the answer, which says nothing
	}
	select {
	case t.checked <- request:
		return true
	case <-time.After(patience):
	case <-t.stop:
	}
	return false
}

// Greet opens a stream to a server and closes it again. A node that has lost the server's data
// learns from the hello that its cluster still exists.
func (t *Transport) Greet(server raft.ServerID) {
	stream, err := t.streams.connect(server, t.config.Timeout)
	if err == nil {
		_ = stream.Close()
	}
}
