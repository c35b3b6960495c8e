package port

import (
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure/internal/wire/wiretest"
)

const repeatEvery = 100 * time.Millisecond

// An idleLeader is a transport whose follower has accepted that the log is committed up to its
// last entry, 5.
type idleLeader struct {
	*Transport
	t                           *testing.T
	deposed, silenced, resigned atomic.Bool
	requests, heartbeats        atomic.Int64 // that the follower has received since
}

func newIdleLeader(t *testing.T) *idleLeader {
	l := &idleLeader{t: t}
	network := wiretest.NewNet()
	start := func(id string) *Transport {
		p := open(t, Config{Network: network.Host(id), Listen: addrOf(id), Self: self(id), Serve: echo})
		transport := p.NewTransport(TransportConfig{
			Find: find, QuietFor: repeatEvery, RepeatEvery: repeatEvery, Silenced: l.silenced.Load,
			Needs:     func(raft.ServerID, uint64) bool { return !l.deposed.Load() },
			Resigned:  func(uint64) bool { return l.resigned.Load() },
			Responded: func(raft.ServerID) { l.requests.Add(1) },
		})
		t.Cleanup(func() { transport.Close() })
		return transport
	}
	l.Transport = start("n1")
	go acceptAll(start("n2"), &l.heartbeats)
	l.Appended(5)
	l.send(7, 5, 5)
	l.requests.Store(0)
	return l
}

// send returns how long a request without entries took.
func (l *idleLeader) send(term, previous, commit uint64) time.Duration {
	began := time.Now()
	req := &raft.AppendEntriesRequest{RPCHeader: header("n1"), Term: term, PrevLogEntry: previous, PrevLogTerm: min(previous, 7), LeaderCommitIndex: commit}
	var resp raft.AppendEntriesResponse
	if err := l.AppendEntries(serverID("n2"), "n2:7400", req, &resp); err != nil || !resp.Success {
		l.t.Errorf("the request failed: %+v, %v", resp, err)
	}
	return time.Since(began)
}

func TestRepetitionsShareInstants(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newIdleLeader(t)
		go l.send(7, 0, 0) // a heartbeat
		var waits []time.Duration
		for _, pause := range []time.Duration{40, 79, 55} {
			time.Sleep(pause * time.Millisecond)
			waits = append(waits, l.send(7, 5, 5)/time.Millisecond)
		}
		if !slices.Equal(waits, []time.Duration{60, 21, 45}) || l.requests.Load() != 3 || l.heartbeats.Load() != 0 {
			t.Errorf("%d requests waited for %d ms, with %d heartbeats", l.requests.Load(), waits, l.heartbeats.Load())
		}
		time.Sleep(repeatEvery + time.Millisecond)
		if l.heartbeats.Load() != 1 {
			t.Error("no heartbeat followed the last repetition")
		}
		if wait := l.send(7, 5, 5); wait > 0 {
			t.Errorf("an overdue repetition waited for %v", wait)
		}
	})
}

func TestNewsIsNotHeld(t *testing.T) {
	for name, sendNews := range map[string]func(*idleLeader) time.Duration{
		"a new term": func(l *idleLeader) time.Duration { return l.send(8, 5, 5) },
		"a request that precedes a new entry": func(l *idleLeader) time.Duration {
			l.Appended(6)
			return l.send(7, 5, 5)
		},
		"an uncommitted entry, and its commit": func(l *idleLeader) time.Duration {
			l.Appended(6)
			return l.send(7, 6, 5) + l.send(7, 6, 5) + l.send(7, 6, 6)
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			if wait := sendNews(newIdleLeader(t)); wait > 0 {
				t.Errorf("%s waited for %v", name, wait)
			}
		})
	}
}

func TestObsoleteRepetitionIsNotSent(t *testing.T) {
	const eventAfter = 10 * time.Millisecond
	for name, c := range map[string]struct {
		event func(*idleLeader)
		wait  time.Duration
	}{
		"a new entry":    {func(l *idleLeader) { l.Appended(6) }, eventAfter},
		"a shutdown":     {func(l *idleLeader) { l.Close() }, eventAfter},
		"a new leader":   {func(l *idleLeader) { l.deposed.Store(true) }, repeatEvery},
		"a stalled disk": {func(l *idleLeader) { l.silenced.Store(true) }, repeatEvery},
		"a resignation":  {func(l *idleLeader) { l.resigned.Store(true) }, repeatEvery},
	} {
		synctest.Test(t, func(t *testing.T) {
			l := newIdleLeader(t)
			time.AfterFunc(eventAfter, func() { c.event(l) })
			if wait := l.send(7, 5, 5); wait != c.wait || l.requests.Load() > 0 {
				t.Errorf("after %s, the repetition waited for %v, and %d were sent", name, wait, l.requests.Load())
			}
		})
	}
}
