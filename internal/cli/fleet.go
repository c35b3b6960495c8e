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
	fleetstate "example.com/tenure/internal/fleet/state"
)

var fleetVerb = verb{
	name:    "fleet",
	summary: "list fleets, show one, cordon a replica or end a quarantine",
	help: `
Without NAME, lists the fleets in the cluster. With NAME, shows the fleet's
replicas, the moves in progress, and its unserved and quarantined tenants. For an
on-demand fleet it also shows each replica's awake tenants, evictions and
refusals. Tables show 20 tenants; -o json shows all. SINCE can be too recent if
the node has restarted, or if more than 1000 tenants fail to open.

  cordon REPLICA       move all tenants off the replica, also after its restart
  uncordon REPLICA     let the replica have tenants again
  unquarantine TENANT  retry a tenant that has crashed replicas

The exit code is 1 for an unknown fleet or replica, and for a tenant that is not
quarantined. --timeout applies to each page of keys.

  tenure fleet
  tenure fleet ledger
  tenure fleet ledger cordon r2
`,
	prepare: prepareFleet,
}

func prepareFleet(c *call) action {
	name := c.option("NAME", tenure.ValidateKey)
	what := c.option("ACTION", func(text string) error {
		if text != "cordon" && text != "uncordon" && text != "unquarantine" {
			return invalid("action", fmt.Sprintf("%q", text), "unquarantine, cordon or uncordon")
		}
		return nil
	})
	target := c.option("REPLICA|TENANT", tenure.ValidateOwner)
	where := c.place()
	c.afterwards(func() error {
		switch {
		case !what.given || target.given:
			return nil
		case what.value == "unquarantine":
			return c.usage("unquarantine which tenant?")
		}
		return c.usage("%s which replica?", what.value)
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
		if err == nil && what.given {
			if err = cluster.change(ctx, status, what.value, target.value); err == nil {
				status, err = fleet.ReadStatus(ctx, cluster, name.value)
			}
		}
		if err != nil {
			return err
		}
		return c.fleet(status)
	}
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
func (c fleetCluster) status(ctx context.Context, name string) (fleet.Status, error) {
	s, err := fleet.ReadStatus(ctx, c, name)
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

func (c fleetCluster) change(ctx context.Context, s fleet.Status, action, target string) error {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	switch {
	case action == "unquarantine":
		if !slices.ContainsFunc(s.Quarantined, func(q fleet.Quarantined) bool { return q.Tenant == target }) {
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
	for _, name := range names {
		s, err := fleet.ReadStatus(ctx, cluster, name)
		if err == nil && c.out.json() {
			err = c.out.object(s)
		}
		if err != nil {
			return err
		}
		running, mode := slices.DeleteFunc(s.Replicas, func(r fleet.Replica) bool { return r.Dead }), ""
		if s.OnDemand {
			mode = "on-demand"
		}
		list.rows = append(list.rows, []string{nameCell(name), fmt.Sprint(len(running)), fmt.Sprint(s.Tenants), fmt.Sprint(len(s.Unserved)), fmt.Sprint(len(s.Quarantined)), mode})
	}
	if c.out.json() {
		return nil
	}
	return c.out.table(list)
}

// knows reports whether a fleet has a replica, or had it when that was cordoned.
func knows(s fleet.Status, replica string) bool {
	return slices.Contains(s.Cordons, replica) || slices.ContainsFunc(s.Replicas, func(r fleet.Replica) bool { return r.Replica == replica })
}

// mostTenants is how many tenants a table shows; with -o json all are there.
const mostTenants = 20

func (c *call) fleet(s fleet.Status) error {
	if c.out.json() {
		return c.out.object(s)
	}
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
			{"unreachable", r.Unreachable}, {"full", r.Full}, {"wrong-mode", r.WrongMode},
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
	for _, t := range []table{moves, unserved, quarantined} {
		if len(t.rows) == 0 {
			continue
		}
		more := len(t.rows) - mostTenants
		t.rows = t.rows[:min(len(t.rows), mostTenants)]
		if err := cmp.Or(c.out.text("\n"), c.out.table(t)); err != nil {
			return err
		}
		if more > 0 {
			if err := c.out.text(fmt.Sprintf("and %d more\n", more)); err != nil {
				return err
			}
		}
	}
	return nil
}
