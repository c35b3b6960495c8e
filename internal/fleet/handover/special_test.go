package handover

import (
	"fmt"
	"slices"
	"time"
)

// A special is a row of the table for a rule that no single load reaches.
type special struct {
	name    string
	setting setting
	tenant  Tenant
	calls   []call
}

func drainOf(left time.Duration) Tenant { return Tenant{Reason: Drain, DrainLeft: left} }

func every(interval time.Duration, c call) []call { return load{call: c, every: interval}.calls() }

func nested(c call) call {
	c.nested = true
	return c
}

func silent(c call) call {
	c.steady = false
	return c
}

func steady(c call) call {
	c.steady = true
	return c
}

func withTimeout(c call, timeout time.Duration) call {
	c.Timeout = timeout
	return c
}

func list(calls ...call) []call { return calls }

var (
	balance = Tenant{Reason: Optional}
	ordered = Tenant{Reason: Ordered}
)

var specials = []special{
	{"order, Grace: a WebSocket that is in use", withGrace, ordered, list(steady(idleSocket(-60 * s)))},
	{"order, Grace: a silent event stream", withGrace, ordered, list(silent(events(-60 * s)))},
	{"order, Grace: a silent job within its timeout", withGrace, ordered, list(withTimeout(job(-50*s, 70*s), 80*s))},
	{"order, Grace: exports of 25 s and an event stream", withGrace, ordered, append(every(s, export(-24*s, 25*s)), events(-s))},
	{"order, Grace: writes of 25 s, and a job", withGrace, ordered, list(write(-24*s, 25*s), job(-s, 38*s))},
	{"order, Grace and Patience: writes of 15 s", setting{withGrace.limits, false}, ordered, every(s, write(-14*s, 15*s))},
	{"order, HungAfter 2 s: a hung write", setting{NewLimits(5*s, 0, 2*s, 0), true}, ordered, list(write(-3*s, endless))},
	{"order: a long poll", defaults, ordered, list(poll(-2*s, 30*s))},
	{"order: a long poll, and a write that waits", defaults, ordered, list(poll(-2*s, 30*s), write(s, s))},
	{"order: a long poll, and writes of 6 s", defaults, ordered, append(every(s, write(-s, 6*s)), poll(-2*s, 30*s))},
	{"order: a write of 0.5 s, and a call of 10 s", defaults, ordered, list(write(0, s/2), nested(write(s/4, 10*s)))},
	{"order: a write of 0.9 s", defaults, ordered, list(write(0, 9*s/10))},
	{"order: a write of 3 s, and a late call of 20 s", defaults, ordered, list(write(0, 3*s), nested(write(2*s, 20*s)))},
	{"order: a write of 20 s that enters the hold", defaults, ordered, list(write(0, s), write(9*s/10, 20*s))},
	{"order: a job of 3 s", defaults, ordered, list(job(0, 3*s))},
	{"order, Patience: a write of 3 s", withPatience, ordered, list(write(0, 3*s))},
	{"drain of 10 s: a write of 14 s", defaults, drainOf(10 * s), list(write(0, 14*s))},
	{"drain of 10 s: an event stream, and a new write", defaults, drainOf(10 * s), list(events(-s), write(s, 5*s))},
	{"drain of 10 s: an event stream, and an old write", defaults, drainOf(10 * s), list(events(-s), write(-s, 5*s))},
	{"drain of 10 s: an event stream, and a new job", defaults, drainOf(10 * s), list(events(-s), job(s, 5*s))},
	{"drain of 10 s, Patience: the same with a new write", withPatience, drainOf(10 * s), list(events(-s), write(s, 5*s))},
	{"drain of 50 s, the last replica: a write of 25 s", defaults, Tenant{Reason: Drain, DrainLeft: 50 * s, Alone: true}, list(write(-10*s, 25*s))},
	{"drain of 50 s: an endless export, a write of 15 s", defaults, drainOf(50 * s), list(export(-s, endless), write(0, 15*s))},
	{"drain of 50 s: the same, and then short writes", defaults, drainOf(50 * s), slices.Concat(list(export(-s, endless), write(0, 15*s)), every(s/2, write(0, s/2)))},
	{"drain of 50 s: the same, and then polls", defaults, drainOf(50 * s), slices.Concat(list(export(-s, endless), write(0, 15*s)), every(s, poll(0, 10*s)))},
	{"drain of 50 s: an endless export, writes of 15 s", defaults, drainOf(50 * s), append(every(s, write(0, 15*s)), export(-s, endless))},
	{"balance, Grace: an endless export", withGrace, balance, list(export(-60*s, endless))},
	{"balance, Grace: a job of 70 s", withGrace, balance, list(withTimeout(job(-2*s, 70*s), 80*s))},
	{"balance, Grace: a hung job", withGrace, balance, list(job(-60*s, endless))},
	{"balance: an event stream, and writes of 6 s", defaults, balance, append(every(s, write(-s, 6*s)), events(-s))},
	{"balance: writes of 10 s", defaults, balance, every(s, write(-9*s, 10*s))},
	{"balance: writes of 3 s, and a late one of 60 s", defaults, balance, append(every(s, write(-2*s, 3*s)), write(4*s, 60*s))},
	{"balance: calls of 10 s", defaults, balance, every(s, nested(write(-9*s, 10*s)))},
	{"balance: writes of 10 s, and short calls", defaults, balance, append(every(s, write(-9*s, 10*s)), every(s, nested(write(s/2, s/4)))...)},
	{"balance: writes of 10 s, and a late call of 9 s", defaults, balance, append(every(s, write(-9*s, 10*s)), nested(write(13*s, 9*s)))},
	{"balance: a write of 5 s per 0.5 s", defaults, balance, every(s/2, write(-4*s, 5*s))},
	{"balance: a write of 1.5 s per second", defaults, balance, every(s, write(-s, 3*s/2))},
	{"balance: a write of 0.5 s per 0.25 s", defaults, balance, every(s/4, write(-s/4, s/2))},
	{"balance, held for 21 s in vain: a short write", defaults, Tenant{Reason: Optional, Paused: 21 * s}, list(write(0, s/2))},
	{"balance, a crowded room: a short write", defaults, Tenant{Reason: Optional, Crowded: true}, list(write(0, s/2))},
	{"balance, a nearly full room: a short write", defaults, Tenant{Reason: Optional, RoomUsed: 0.6}, list(write(0, s/2))},
	{"balance, Patience: writes of 3.5 s", withPatience, balance, every(s/4, write(-3*s, 7*s/2))},
	{"balance, Patience, Open of 2 s: writes of 3 s", withPatience, Tenant{Reason: Optional, Reopening: 2 * s}, every(s, write(-2*s, 3*s))},
	{"balance, Patience, Open of 2 s: a job", withPatience, Tenant{Reason: Optional, Reopening: 2 * s}, list(job(-2*s, 25*s))},
	{"balance, Grace: writes of 1.5 s with breaks", withGrace, balance, slices.Concat(every(2*s, write(-s, 3*s/2)), every(2*s, write(0, 3*s/2)))},
}

const specialLegend = `
Special cases. Each hold stalls, so it admits a new request whenever it may.

calls: The hold admits the calls of other tenants until this time, because it waits for a long request.
jobs:  The tenant starts jobs until this time.

                                                     |  hold cancel pause calls  jobs
`

func specialCases() string {
	text := specialLegend
	for _, c := range specials {
		p := newPlay(c.setting.apply(c.tenant), slices.Clone(c.calls))
		p.pauses.Add(p.clock().Add(-p.Paused), p.clock())
		p.stalls = true
		outcome := p.outcome()
		text += fmt.Sprintf("%-52s | %s %5s %5s\n", c.name, outcome, seconds(p.callsEnd), seconds(p.jobsEnd))
	}
	return text
}
