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

const s = time.Second

var loads = []load{
	{name: "write of 0.5 s", request: Request{Age: s / 10, Finite: true}, length: s / 2},
	{name: "write of 14 s, just begun", request: Request{Age: s / 10, Finite: true}, length: 14 * s},
	{name: "write of 25 s, 10 s old", request: Request{Age: 10 * s, Finite: true}, length: 25 * s},
	{name: "hung write, 60 s old", request: Request{Age: 60 * s, Finite: true}, length: endless},
	{name: "upload of 35 s, 25 s old", request: Request{Age: 25 * s, Finite: true}, length: 35 * s, steady: true},
	{name: "upload of 70 s, 2 s old", request: Request{Age: 2 * s, Finite: true}, length: 70 * s, steady: true},
	{name: "export of 25 s, 2 s old", request: Request{Age: 2 * s, Finite: true, Stream: true}, length: 25 * s, steady: true},
	{name: "endless export, 60 s old", request: Request{Age: 60 * s, Finite: true, Stream: true}, length: endless, steady: true},
	{name: "long poll or slow query", request: Request{Age: 2 * s, Finite: true, Poll: true}, length: 30 * s},
	{name: "event stream", request: Request{Age: 60 * s, Stream: true}, length: endless, steady: true},
	{name: "idle WebSocket", request: Request{Age: 60 * s, Stream: true, Socket: true}, length: endless},
	{name: "job of 25 s, 2 s old", request: Request{Age: 2 * s}, length: 25 * s},
	{name: "a write of 3 s per second", request: Request{Age: 2 * s, Finite: true}, length: 3 * s, every: s},
	{name: "a write of 15 s per second", request: Request{Age: 14 * s, Finite: true}, length: 15 * s, every: s},
	{name: "an export of 25 s per second", request: Request{Age: 24 * s, Finite: true, Stream: true}, length: 25 * s, every: s, steady: true},
}

// A drain gets five sixths of the shutdown's timeout, and Grace in addition.
var reasons = []struct {
	name string
	Tenant
}{
	{"Balance or affinity", Tenant{Planned: true, Optional: true}},
	{"An operator's move or a cordon", Tenant{Planned: true}},
	{"A shutdown of 30 s plus Grace", Tenant{Planned: true, Draining: true, DrainLeft: 25 * s}},
	{"A shutdown of 60 s plus Grace", Tenant{Planned: true, Draining: true, DrainLeft: 50 * s}},
	{"A shutdown of 120 s plus Grace", Tenant{Planned: true, Draining: true, DrainLeft: 100 * s}},
	{"A drain without a deadline", Tenant{Planned: true, Draining: true}},
	{"An unreachable replica or a wrong clock", Tenant{}},
	{"A lost store", Tenant{LacksStore: true}},
}

var settings = []struct {
	limits   Limits
	mayPause bool
}{
	{NewLimits(5*s, 0, 20*s, 0), true},
	{NewLimits(5*s, 0, 20*s, 0), false},
	{NewLimits(5*s, 40*s, 40*s, 10*s), true},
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

func table() string {
	text := legend
	for _, reason := range reasons {
		text += "\n" + reason.name + columns
		for _, l := range loads {
			text += fmt.Sprintf("%-28s", l.name)
			for _, setting := range settings {
				t := reason.Tenant
				t.Limits = &setting.limits
				t.MayPause = setting.mayPause
				t.HasWaiters = true
				t.DrainLeft += t.Grace
				if reason.DrainLeft == 0 {
					t.DrainLeft = NoDeadline
				}
				text += " | " + outcome(t, l)
			}
			text += "\n"
		}
	}
	return text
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
