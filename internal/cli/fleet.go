package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"example.com/tenure"
	"example.com/tenure/fleet"
	fleetload "example.com/tenure/internal/fleet/load"
	"example.com/tenure/internal/fleet/operate"
	fleetstate "example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/input"
)

var fleetVerb = verb{
	name:    "fleet",
	summary: "show the health and load of fleets, and act on a replica or a tenant",
	help: `
Without NAME, lists the fleets and what needs attention. With NAME, shows the
fleet's replicas, its problems with their causes, the load and the busiest
tenants of the last minute, and its moving, unserved and quarantined tenants.
Tables show 20 tenants; -o json shows all. SINCE can be too recent if the node
has restarted, or if more than 1000 tenants fail to open.

  tenant TENANT          show its owner, phase, last error, requests and moves
  move TENANT [REPLICA]  hand it over, by default to the least busy replica
  reopen TENANT          close it and open it again under a new epoch
  delete TENANT          erase the data of an on-demand tenant
  unquarantine TENANT    retry a tenant that has crashed replicas
  cordon REPLICA         move all tenants off the replica, also after its restart
  uncordon REPLICA       let the replica have tenants again

move and reopen let running requests finish, and cancel those that take too
long. An on-demand tenant then reopens at its next request. A moved tenant is
not pinned: rebalancing can move it again later. Without the lease role,
'tenant' cannot ask the replicas for the phase and the requests.

delete calls the service's Erase, also for a tenant that is refused, damaged or
quarantined. It succeeds for a name without data. Remove the account first, or
the next request can create an empty tenant. Repeat it after an error. The
deletion is permanent unless 'tenure data keep-deleted' is set.

The exit code is 1 for an unknown fleet, replica or tenant, and if the action is
impossible or the tenant then fails to open. --timeout applies to each page of keys.

  tenure fleet
  tenure fleet ledger
  tenure fleet ledger tenant acme
  tenure fleet ledger cordon r2
`,
	prepare: prepareFleet,
}

func prepareFleet(c *call) action {
	name := c.option("NAME", tenure.ValidateKey)
	var what string
	c.option("ACTION", func(text string) (err error) {
		what, err = input.Choice("action", text, "tenant", "move", "reopen", "delete", "unquarantine", "cordon", "uncordon")
		return err
	})
	target := c.option("REPLICA|TENANT", tenure.ValidateOwner)
	replica := c.option("REPLICA", tenure.ValidateOwner)
	wait := c.duration("wait", "how long to wait for a move, a reopen or a deletion", time.Minute, checkTimeout)
	where := c.place()
	c.afterwards(func() error {
		switch {
		case replica.given && what != "move":
			return c.usage("unexpected argument %q", replica.value)
		case what == "" || target.given:
			return nil
		case strings.HasSuffix(what, "cordon"):
			return c.usage("%s which replica?", what)
		case what == "tenant":
			return c.usage("show which tenant?")
		}
		return c.usage("%s which tenant?", what)
	})
	return func(ctx context.Context) error {
		conn, err := where.dial()
		if err != nil {
			return err
		}
		defer conn.Close()
		cluster := fleetCluster{conn, *where.timeout}
		if !name.given {
			return c.fleets(ctx, cluster)
		}
		status, err := cluster.status(ctx, name.value)
		switch {
		case err != nil:
		case what == "tenant" || what == "move" || what == "reopen" || what == "delete":
			return c.operateOn(ctx, where, operate.Tenant{Cluster: cluster, Fleet: status, Name: target.value}, what, replica.value, *wait)
		case what != "":
			if err = cluster.change(ctx, status, what, target.value); err == nil {
				status, err = fleetstate.ReadStatus(ctx, cluster, name.value)
			}
		}
		if err != nil {
			return err
		}
		if c.out.json() {
			return c.fleetJSON(ctx, cluster, name.value)
		}
		return c.fleet(status)
	}
}

func (c *call) fleetJSON(ctx context.Context, cluster fleetCluster, name string) error {
	s, err := fleet.ReadStatus(ctx, cluster, name)
	if err != nil {
		return err
	}
	return c.out.object(s)
}

// A fleetCluster applies the timeout to each page, so that a fleet of any size can be read.
type fleetCluster struct {
	fleet.Cluster
	timeout time.Duration
}

// List returns one page.
func (c fleetCluster) List(ctx context.Context, l tenure.Listing) (tenure.Page, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	return c.Cluster.List(ctx, l)
}

// status reads a fleet, and fails if there is none of that name.
func (c fleetCluster) status(ctx context.Context, name string) (fleetstate.Status, error) {
	s, err := fleetstate.ReadStatus(ctx, c, name)
	if err != nil || s.OnDemand || s.Tenants+len(s.Replicas)+len(s.Cordons) > 0 {
		return s, err
	}
	names, err := fleetstate.Fleets(ctx, c)
	switch {
	case slices.Contains(names, name):
		return s, nil
	case err != nil || len(names) == 0: // the caller may lack the right to list all keys
		return s, fmt.Errorf("no such fleet %q", name)
	}
	return s, fmt.Errorf("no such fleet %q; the cluster has %q", name, names[:min(len(names), mostTenants)])
}

func (c fleetCluster) change(ctx context.Context, s fleetstate.Status, action, target string) error {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	switch {
	case action == "unquarantine":
		if !slices.ContainsFunc(s.Quarantined, func(q fleetstate.Quarantined) bool { return q.Tenant == target }) {
			return fmt.Errorf("tenant %q of fleet %s is not quarantined", target, s.Fleet)
		}
		return fleet.Unquarantine(ctx, c, s.Fleet, target)
	case !knows(s, target):
		return fmt.Errorf("fleet %s has no replica %s: 'tenure fleet %s' lists its replicas", s.Fleet, target, s.Fleet)
	case action == "cordon":
		return fleet.Cordon(ctx, c, s.Fleet, target)
	}
	return fleet.Uncordon(ctx, c, s.Fleet, target)
}

// fleets prints one row, or one JSON object, for each fleet.
func (c *call) fleets(ctx context.Context, cluster fleetCluster) error {
	names, err := fleetstate.Fleets(ctx, cluster)
	if err != nil {
		return err
	}
	list := table{heading: []string{"FLEET", "REPLICAS", "TENANTS", "UNSERVED", "QUARANTINED", "MODE"}}
	attention := table{heading: []string{"NEEDS ATTENTION", "STATE", "FIRST CAUSE"}}
	for _, name := range names {
		if c.out.json() {
			if err := c.fleetJSON(ctx, cluster, name); err != nil {
				return err
			}
			continue
		}
		s, err := fleetstate.ReadStatus(ctx, cluster, name)
		if err != nil {
			return err
		}
		if state := s.Attention(); state != "" {
			cause := ""
			if len(s.Problems) > 0 {
				cause = s.Problems[0].Cause
			}
			attention.rows = append(attention.rows, []string{nameCell(name), state, cause})
		}
		running, mode := slices.DeleteFunc(s.Replicas, func(r fleetstate.Replica) bool { return r.Dead }), ""
		if s.OnDemand {
			mode = "on-demand"
		}
		list.rows = append(list.rows, []string{nameCell(name), fmt.Sprint(len(running)), fmt.Sprint(s.Tenants), fmt.Sprint(len(s.Unserved)), fmt.Sprint(len(s.Quarantined)), mode})
	}
	if c.out.json() {
		return nil
	}
	return cmp.Or(c.out.table(list), c.out.sections(attention))
}

// knows reports whether a fleet has a replica, or had it when that was cordoned.
func knows(s fleetstate.Status, replica string) bool {
	return slices.Contains(s.Cordons, replica) || slices.ContainsFunc(s.Replicas, func(r fleetstate.Replica) bool { return r.Replica == replica })
}

// mostTenants is how many tenants a table shows; with -o json all are there.
const mostTenants = 20

func (c *call) fleet(s fleetstate.Status) error {
	replicas := table{heading: []string{"REPLICA", "ADDRESS", "VERSION", "TENANTS", "STATE"}}
	if s.OnDemand {
		replicas.heading = append(replicas.heading, "MAX OPEN", "EVICTIONS", "REFUSALS")
	}
	for _, r := range s.Replicas {
		var states []string
		for _, state := range []struct {
			name string
			is   bool
		}{
			{"dead", r.Dead}, {"leaving", r.Leaving}, {"cordoned", r.Cordoned}, {"plans", r.Plans},
			{"unreachable", r.Unreachable}, {"full", r.Full}, {"wrong-mode", r.WrongMode}, {"run-fails", r.Fails},
		} {
			if state.is {
				states = append(states, state.name)
			}
		}
		row := []string{nameCell(r.Replica), nameCell(r.Addr), nameCell(r.Version), fmt.Sprint(r.Tenants), strings.Join(states, ",")}
		if s.OnDemand {
			row = append(row, fmt.Sprint(r.MaxOpen), fmt.Sprint(r.Evictions), fmt.Sprint(r.Refusals))
		}
		replicas.rows = append(replicas.rows, row)
	}
	if err := c.out.table(replicas); err != nil {
		return err
	}
	moves := table{heading: []string{"MOVES", "FROM", "TO", "WHY"}}
	for _, m := range s.Moves {
		moves.rows = append(moves.rows, []string{nameCell(m.Tenant), nameCell(m.From), nameCell(m.To), m.Why})
	}
	delayed := table{heading: []string{"DELAYED MOVES", "FROM", "SINCE", "CAUSE"}}
	for _, m := range s.DelayedMoves {
		delayed.rows = append(delayed.rows, []string{nameCell(m.Tenant), nameCell(m.From), m.Since.Format(time.DateTime), m.Cause})
	}
	unserved := table{heading: []string{"NOBODY SERVES", "SINCE", "LAST AT", "CAN'T OPEN IT"}}
	for _, u := range s.Unserved {
		since := "" // a moment ago, or nobody could say
		if !u.Since.IsZero() {
			since = u.Since.Format(time.DateTime)
		}
		var barred []string
		for _, replica := range u.Barred {
			barred = append(barred, nameCell(replica))
		}
		unserved.rows = append(unserved.rows, []string{nameCell(u.Tenant), since, nameCell(u.Last), strings.Join(barred, ",")})
	}
	quarantined := table{heading: []string{"QUARANTINED", "CRASHES", "UNTIL"}}
	for _, q := range s.Quarantined {
		quarantined.rows = append(quarantined.rows, []string{nameCell(q.Tenant), fmt.Sprint(q.Crashes), q.Until.Format(time.DateTime)})
	}
	problems := table{heading: []string{"PROBLEM", "TENANT", "REPLICAS", "SINCE", "CAUSE"}}
	for _, p := range s.Problems {
		since := ""
		if !p.Since.IsZero() {
			since = p.Since.Format(time.DateTime)
		}
		problems.rows = append(problems.rows, []string{p.Describe(), nameCell(p.Tenant), strings.Join(p.Replicas, ","), since, p.Cause})
	}
	loads := table{heading: []string{"LAST MINUTE", "REQUESTS/S", "ERRORS/S", "MEDIAN", "P99"}}
	for _, r := range s.Replicas {
		if m := fleetload.LastMinute(r.Series); m.Requests > 0 {
			loads.rows = append(loads.rows, []string{nameCell(r.Replica), fleetload.Rate(m.Requests), fleetload.Rate(m.Errors), fleetload.Latency(m.Median), fleetload.Latency(m.P99)})
		}
	}
	busiest := table{heading: []string{"BUSIEST", "REPLICA", "REQUESTS/S", "ERRORS/S", "MEAN"}}
	for _, b := range s.Busiest() {
		busiest.rows = append(busiest.rows, []string{nameCell(b.Name), nameCell(b.Replica), fleetload.Rate(b.Requests), fleetload.Rate(b.Errors), fleetload.Latency(b.Mean())})
	}
	return c.out.sections(problems, moves, delayed, unserved, quarantined, loads, busiest)
}

// sections prints the first rows of each table that has any, after an empty line.
func (o *output) sections(tables ...table) error {
	for _, t := range tables {
		if len(t.rows) == 0 {
			continue
		}
		more := len(t.rows) - mostTenants
		t.rows = t.rows[:min(len(t.rows), mostTenants)]
		text := "\n" + new(columns).format(t)
		if more > 0 {
			text += fmt.Sprintf("and %d more\n", more)
		}
		if err := o.text(text); err != nil {
			return err
		}
	}
	return nil
}
