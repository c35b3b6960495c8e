package main

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/input"
)

var statusVerb = verb{
	name:    "status",
	summary: "show what a node knows of itself and the cluster",
	help: `
The first node at --addr that answers tells what it knows, without asking the
others. LEADER is empty when it knows none: then no majority of the voters is
up, or they are electing. A node that can't serve yet says what it WAITS FOR. Two
nodes at the same applied index must have the same checksum.

  tenure status --addr 127.0.0.1:7401
`,
	prepare: func(c *call) action { return asking(c.place(), (*httpapi.Client).Status, c.status) },
}

func (c *call) status(s httpapi.Status) error {
	t := table{heading: []string{"NODE", s.ID}, rows: [][]string{
		{"ADDRESS", s.Addr},
		{"VERSION", s.Version},
		{"ROLE", s.Role},
		{"LEADER", strings.TrimSpace(s.Leader + " " + s.LeaderAddr)},
		{"MEMBERS", strconv.Itoa(len(s.Members))},
		{"CLUSTER", s.ClusterID},
		{"TERM", fmt.Sprint(s.Term)},
		{"COMMITTED", fmt.Sprint(s.CommitIndex)},
		{"APPLIED", fmt.Sprint(s.AppliedIndex)},
		{"CHECKSUM", s.Checksum},
		{"LARGEST TTL", millis(s.LargestTTLMillis)},
		{"KEYS", fmt.Sprintf("%d, %d of them held", s.Records, s.Held)},
		{"WAITING", strconv.Itoa(s.Waiting)},
	}}
	if s.FormatVersion != 0 {
		t.rows = append(t.rows, []string{"FORMAT", fmt.Sprint(s.FormatVersion)}, []string{"FLOOR", s.Floor})
	}
	if s.KeyQuota != 0 {
		t.rows = append(t.rows, []string{"KEY QUOTA", strconv.Itoa(s.KeyQuota)})
	}
	if s.RestoreWaitMillis != 0 {
		t.rows = append(t.rows, []string{"RESTORED", "no key is granted for another " + millis(s.RestoreWaitMillis)})
	}
	if s.WaitsFor != "" {
		t.rows = append(t.rows, []string{"WAITS FOR", s.WaitsFor})
	}
	if s.Failure != "" {
		t.rows = append(t.rows, []string{"FAILURE", s.Failure})
	}
	return show(c.out, t, s)
}

var membersVerb = verb{
	name:    "members",
	summary: "list the cluster's nodes",
	help: `
A voter counts for the majority without which nothing is granted; a nonvoter
only follows.
`,
	prepare: func(c *call) action { return asking(c.place(), (*httpapi.Client).Members, c.members) },
}

func (c *call) members(members []httpapi.Member) error {
	t := table{heading: []string{"NODE", "ADDRESS", "ROLE", "STATE", "BEHIND", "VERSION", "INCARNATION"}}
	for _, m := range members {
		role := "nonvoter"
		switch {
		case m.Leader:
			role = "leader"
		case m.Voter:
			role = "voter"
		}
		state, behind := "unreachable", ""
		if m.Reachable {
			state, behind = "reachable", fmt.Sprint(m.Behind)
		}
		t.rows = append(t.rows, []string{m.ID, m.Addr, role, state, behind, m.Version, m.Incarnation})
	}
	return show(c.out, t, members...)
}

var joinVerb = verb{
	name:    "join",
	summary: "let a node into the cluster",
	help: `
The node must have been started with 'tenure serve --join' and an empty data
folder; ID and ADDR are its own --id and the address at which the others reach
it. A node that is started with --join asks by itself, so this is for one that
could not, or that nobody should have to ask.

  tenure join n4 10.0.0.4:7400
`,
	prepare: func(c *call) action {
		id, addr := c.operand("ID", nil), c.operand("ADDR", nil)
		nonvoter := c.toggle("nonvoter", "let it follow without a vote")
		return c.place().asks(func(ctx context.Context, client *httpapi.Client) error {
			request := httpapi.JoinRequest{ID: id.value, Addr: input.TrimAddr(addr.value), Nonvoter: *nonvoter}
			if err := client.Join(ctx, request); err != nil {
				return err
			}
			return c.did(request, "%s at %s is a member now", id.value, addr.value)
		})
	},
}

var removeVerb = verb{
	name:    "remove",
	summary: "take a node out of the cluster for good",
	help: `
The node stops, and its data is of no use any more. Under the same or another
id it comes back only with an empty data folder, by joining. Removing a node
that is down for good lets the others count majorities without it.

An id that no member has is refused with exit code 2. If an earlier call got no
answer, that refusal says that it was carried out.

  tenure remove n3
`,
	prepare: func(c *call) action {
		id := c.operand("ID", nil)
		return c.place().asks(func(ctx context.Context, client *httpapi.Client) error {
			if err := client.Remove(ctx, id.value); err != nil {
				return err
			}
			return c.did(named{ID: id.value}, "%s is no member any more", id.value)
		})
	},
}

var transferVerb = verb{
	name:    "transfer",
	summary: "hand leadership to another node",
	help: `
Without ID the leader chooses a voter that is up to date. No lease is shortened
or extended by it, and calls that arrive meanwhile wait.

  tenure transfer n2
`,
	prepare: func(c *call) action {
		id := c.option("ID", nil)
		return c.place().asks(func(ctx context.Context, client *httpapi.Client) error {
			if err := client.Transfer(ctx, id.value); err != nil {
				return err
			}
			return c.did(named{ID: id.value}, "leadership was handed to %s", cmp.Or(id.value, "another node"))
		})
	},
}

// named is the object that answers a verb about one node.
type named struct {
	ID string `json:"id"`
}

// did prints that something was done, as an object or as a sentence.
func (c *call) did(object any, format string, args ...any) error {
	if c.out.json() {
		return c.out.object(object)
	}
	return c.out.text(input.EscapeLines(fmt.Sprintf(format, args...)) + "\n")
}

var finalizeVerb = verb{
	name:    "finalize",
	summary: "let the cluster use what only the new version knows, after an upgrade",
	help: `
An upgrade takes three steps: exchange the program on one node after the other,
look whether all is well, and finalize. Until then every node can go back to the
old program; after it none can. It is refused while a member does not answer or
runs an old program.
`,
	prepare: func(c *call) action {
		return c.configure(func() httpapi.ClusterRequest { return httpapi.ClusterRequest{Finalize: true} }, "the cluster uses all that its version knows")
	},
}

var clusterVerb = verb{
	name:    "cluster",
	summary: "change the cluster for all its nodes",
	help: `
  tenure cluster --largest-ttl 1h   it never goes down again; take a backup after
  tenure cluster --stores-known     after a restore: no store holds copies of keys that
                                    the backup did not know, so what is forgotten can go
`,
	prepare: func(c *call) action {
		largest := c.duration("largest-ttl", "the longest TTL that the cluster grants from now on", -1, func(ttl time.Duration) error {
			return tenure.ValidateTTL(ttl, tenure.MaxTTL)
		})
		known := c.toggle("stores-known", "let the forgotten floor move; unsafe if a store has data of keys without a record")
		stop := c.toggle("stop-floor", "stop the forgotten floor, so that a forget affects only its own key")
		c.afterwards(func() error {
			if !c.given("largest-ttl") && !*known && !*stop {
				return c.usage("nothing to change: set --largest-ttl, --stop-floor or --stores-known")
			}
			return nil
		})
		return c.configure(func() httpapi.ClusterRequest {
			request := httpapi.ClusterRequest{StoresKnown: *known, StopFloor: *stop}
			if c.given("largest-ttl") {
				request.LargestTTLMillis = largest.Milliseconds()
			}
			return request
		}, "the cluster was changed")
	},
}

func (c *call) configure(request func() httpapi.ClusterRequest, did string) action {
	return c.place().asks(func(ctx context.Context, client *httpapi.Client) error {
		if err := client.Configure(ctx, request()); err != nil {
			return err
		}
		return c.did(struct{}{}, "%s", did)
	})
}
