package node

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
)

// What the log says of a state that lasts: that it has begun, now and then that it
// still lasts, and its end. Raft says it at each attempt instead, several times a
// second for a peer that is away.

// outageReminders are how long after its beginning an outage is told; from the last
// one on once a day.
var outageReminders = []time.Duration{2 * time.Second, 10 * time.Minute, time.Hour, 24 * time.Hour}

// An outage is something that should be there and may not be. One goroutine at a
// time uses it.
type outage struct {
	since time.Duration // when it began; 0 while there is none
	told  int           // how many times
}

// note says whether it is there now, and logs what is news. What names it: "node n3
// has been unreachable for 10m0s".
func (o *outage) note(log hclog.Logger, now time.Duration, missing bool, what, state string, details ...any) {
	now++ // a clock may start at 0
	lasted := (now - o.since).Round(time.Second)
	switch {
	case !missing && o.told > 0:
		log.Info(fmt.Sprintf("%s is there again, after %v", what, lasted))
		*o = outage{}
	case !missing:
		*o = outage{}
	case o.since == 0:
		o.since = now
	case now-o.since >= reminder(o.told):
		o.told++
		log.Warn(fmt.Sprintf("%s has been %s for %v", what, state, lasted), details...)
	}
}

func reminder(told int) time.Duration {
	last := len(outageReminders) - 1
	if told <= last {
		return outageReminders[told]
	}
	return time.Duration(told-last+1) * outageReminders[last]
}

// A raftLog is the log of Raft and its transport. Their errors are those that
// somebody should look at: what comes of a peer that is not there, or of stopping
// this node, is a detail, and what is said again and again is said a few times.
type raftLog struct {
	hclog.Logger
	ctx     context.Context // ends when the node stops
	repeats *repeats
}

func (n *Node) raftLog(name string) hclog.Logger {
	return raftLog{n.log.Named(name), n.ctx, &repeats{}}
}

// absences are what they report when a peer is not there, or follows another leader
// by now. The node itself tells who is away.
var absences = map[string]bool{
	"failed to heartbeat to":                                   true,
	"failed to contact":                                        true,
	"failed to appendEntries to":                               true,
	"failed to make requestVote RPC":                           true,
	"failed to decode incoming command":                        true,
	"failed to flush response":                                 true,
	"peer has newer term, stopping replication":                true,
	"failed to send snapshot to":                               true,
	"failed to pipeline appendEntries":                         true,
	"aborting pipeline replication":                            true,
	"unable to get address for server, using fallback address": true,
}

func (l raftLog) Info(msg string, args ...any) { l.say(hclog.Info, msg, args) }

func (l raftLog) Warn(msg string, args ...any) { l.say(hclog.Warn, msg, args) }

func (l raftLog) Error(msg string, args ...any) { l.say(hclog.Error, msg, args) }

func (l raftLog) say(level hclog.Level, msg string, args []any) {
	if l.ctx.Err() != nil && level == hclog.Error || absences[msg] {
		level = hclog.Debug
	}
	if level > hclog.Debug {
		withheld, tell := l.repeats.next(msg, time.Now())
		if !tell {
			level = hclog.Debug
		} else if withheld > 0 {
			args = append(args[:len(args):len(args)], "withheld", withheld)
		}
	}
	l.Log(level, msg, args...)
}

func (l raftLog) With(args ...any) hclog.Logger {
	return raftLog{l.Logger.With(args...), l.ctx, l.repeats}
}

func (l raftLog) Named(name string) hclog.Logger {
	return raftLog{l.Logger.Named(name), l.ctx, l.repeats}
}

func (l raftLog) ResetNamed(name string) hclog.Logger {
	return raftLog{l.Logger.ResetNamed(name), l.ctx, l.repeats}
}

// A message that comes again within repeatPause is told freeRepeats times, and then the
// 10th, the 100th time and so on.
const (
	freeRepeats = 3
	repeatPause = time.Minute
)

// repeats remembers what was said.
type repeats struct {
	mu   sync.Mutex
	said map[string]*repeat // by message: Raft has some dozens
}

type repeat struct {
	last     time.Time // that it came
	count    int       // without a pause
	next     int       // which one is told
	withheld int
}

// next reports whether a message that comes now is to be told, and how many like it
// were not.
func (r *repeats) next(msg string, now time.Time) (withheld int, tell bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.said == nil {
		r.said = make(map[string]*repeat)
	}
	m := r.said[msg]
	if m == nil {
		m = &repeat{}
		r.said[msg] = m
	}
	if now.Sub(m.last) >= repeatPause {
		m.count, m.next = 0, 10
	}
	m.last = now
	if m.count++; m.count > freeRepeats && m.count < m.next {
		m.withheld++
		return 0, false
	}
	if m.count == m.next {
		m.next *= 10
	}
	withheld, m.withheld = m.withheld, 0
	return withheld, true
}
