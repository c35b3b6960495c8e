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
	{"drain of 50 s: an endless export, writes of 15 s", defaults, drainOf(50 * s), append(every(s, write(0, 15*s)), export(-s, endless))},
	{"balance, Grace: an endless export", withGrace, balance, list(export(-60*s, endless))},
	{"balance, Grace: a job of 70 s", withGrace, balance, list(withTimeout(job(-2*s, 70*s), 80*s))},
	{"balance, Grace: a hung job", withGrace, balance, list(job(-60*s, endless))},
	{"balance: a new event stream, and a write of 14 s", defaults, Tenant{Reason: Optional, SinceWanted: s / 10}, list(events(0), write(0, 14*s))},
}

const specialLegend = `
Special cases

calls: The hold admits the calls of other tenants until this time, because it waits for a long request.
jobs:  The tenant starts jobs until this time.

                                                     |  hold cancel pause calls  jobs
`

func specialCases() string {
	text := specialLegend
	for _, c := range specials {
		p := newPlay(c.setting.apply(c.tenant), slices.Clone(c.calls))
		outcome := p.outcome()
		text += fmt.Sprintf("%-52s | %s %5s %5s\n", c.name, outcome, seconds(p.callsEnd), seconds(p.jobsEnd))
	}
	return text
}
