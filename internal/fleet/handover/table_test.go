package handover

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"
)

var update = flag.Bool("update", false, "rewrite moves.txt")

// horizon exceeds the longest drain in the table.
const horizon = 3 * time.Minute

// A load is a call, which may repeat.
type load struct {
	name string
	call
	every time.Duration // A call arrives at this interval, or only once if it is 0.
}

func (l load) calls() []call {
	calls := []call{l.call}
	for c := l.call; l.every > 0 && c.arrives < horizon; {
		c.arrives += l.every
		calls = append(calls, c)
	}
	return calls
}

// These functions return a call that arrives at the given time.

func write(at, length time.Duration) call {
	return call{Request: Request{Kind: Finite}, arrives: at, length: length}
}

func upload(at, length time.Duration) call {
	return call{Request: Request{Kind: Finite}, arrives: at, length: length, steady: true}
}

func export(at, length time.Duration) call {
	return call{Request: Request{Kind: Finite, Stream: true}, arrives: at, length: length, steady: true}
}

func poll(at, length time.Duration) call {
	return call{Request: Request{Kind: Poll}, arrives: at, length: length}
}

func job(at, length time.Duration) call {
	return call{Request: Request{Kind: Job}, arrives: at, length: length}
}

func events(at time.Duration) call {
	return call{Request: Request{Kind: Subscription, Stream: true}, arrives: at, length: endless, steady: true}
}

func idleSocket(at time.Duration) call {
	return call{Request: Request{Kind: Subscription, Stream: true, Socket: true}, arrives: at, length: endless}
}

var loads = []load{
	{name: "write of 0.5 s", call: write(-s/10, s/2)},
	{name: "write of 14 s, just begun", call: write(-s/10, 14*s)},
	{name: "write of 25 s, 10 s old", call: write(-10*s, 25*s)},
	{name: "hung write, 60 s old", call: write(-60*s, endless)},
	{name: "upload of 35 s, 25 s old", call: upload(-25*s, 35*s)},
	{name: "upload of 70 s, 2 s old", call: upload(-2*s, 70*s)},
	{name: "export of 25 s, 2 s old", call: export(-2*s, 25*s)},
	{name: "endless export, 60 s old", call: export(-60*s, endless)},
	{name: "long poll or slow query", call: poll(-2*s, 30*s)},
	{name: "event stream", call: events(-60 * s)},
	{name: "idle WebSocket", call: idleSocket(-60 * s)},
	{name: "job of 25 s, 2 s old", call: job(-2*s, 25*s)},
	{name: "a write of 3 s per second", call: write(-2*s, 3*s), every: s},
	{name: "a write of 15 s per second", call: write(-14*s, 15*s), every: s},
	{name: "an export of 25 s per second", call: export(-24*s, 25*s), every: s},
}

// A drain gets five sixths of the shutdown's timeout, and Grace in addition.
var reasons = []struct {
	name string
	Tenant
}{
	{"Balance or affinity", Tenant{Reason: Optional}},
	{"An operator's move or a cordon", Tenant{Reason: Ordered}},
	{"A shutdown of 30 s plus Grace", Tenant{Reason: Drain, DrainLeft: 25 * s}},
	{"A shutdown of 60 s plus Grace", Tenant{Reason: Drain, DrainLeft: 50 * s}},
	{"A shutdown of 120 s plus Grace", Tenant{Reason: Drain, DrainLeft: 100 * s}},
	{"A drain without a deadline", Tenant{Reason: Drain}},
	{"An unreachable replica or a wrong clock", Tenant{}},
	{"A lost store", Tenant{LacksStore: true}},
}

type setting struct {
	limits   Limits
	mayPause bool
}

var (
	defaults     = setting{NewLimits(5*s, 0, 20*s, 0), true}
	withPatience = setting{NewLimits(5*s, 0, 20*s, 0), false}
	withGrace    = setting{NewLimits(5*s, 40*s, 40*s, 10*s), true}
)

func (c setting) apply(t Tenant) Tenant {
	t.Limits = &c.limits
	t.MayPause = c.mayPause
	if t.DrainLeft == 0 {
		t.DrainLeft = NoDeadline
	} else {
		t.DrainLeft += t.Grace
	}
	return t
}

const legend = `What a move does to a tenant's requests, in seconds since the decision to move it.

hold:   New requests wait from this time until the tenant has moved. With "-", the tenant stays.
cancel: The first running request is cancelled. With "-", all of them finish.
pause:  The longest time for which new requests wait, without Close and Open.

TestMoves checks this table. After a change of the rules, run it with -update, and review the diff.
`

const columns = `
                             | defaults           | Patience 5 s       | Grace 40 s, SocketIdle 10 s
                             |  hold cancel pause |  hold cancel pause |  hold cancel pause
`

// outcome plays a move, and returns the columns hold, cancel and pause.
func (p *play) outcome() string {
	p.until(horizon)
	held, cancelled := time.Duration(-1), time.Duration(-1)
	if p.moved {
		held = p.holds[len(p.holds)-1].from
	}
	if len(p.cancelled) > 0 {
		cancelled = p.cancelled[0].to
	}
	return fmt.Sprintf("%5s %6s %5s", seconds(held), seconds(cancelled), seconds(p.longestPause()))
}

func seconds(d time.Duration) string {
	if d < 0 {
		return "-"
	}
	return fmt.Sprintf("%.3g", d.Seconds())
}

func table() string {
	text := legend
	for _, reason := range reasons {
		text += "\n" + reason.name + columns
		for _, l := range loads {
			text += fmt.Sprintf("%-28s", l.name)
			for _, setting := range []setting{defaults, withPatience, withGrace} {
				p := newPlay(setting.apply(reason.Tenant), l.calls())
				p.busy = true
				text += " | " + p.outcome()
			}
			text += "\n"
		}
	}
	return text + specialCases()
}

func TestMoves(t *testing.T) {
	text := table()
	if *update {
		if err := os.WriteFile("moves.txt", []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	recorded, err := os.ReadFile("moves.txt")
	if err != nil {
		t.Fatal(err)
	}
	got, want := strings.Split(text, "\n"), strings.Split(string(recorded), "\n")
	if len(got) != len(want) {
		t.Fatalf("the table has %d lines, and moves.txt has %d", len(got), len(want))
	}
	for i := range got {
		if got[i] != want[i] {
			t.Errorf("moves.txt:%d:\n got %s\nwant %s", i+1, got[i], want[i])
		}
	}
}
