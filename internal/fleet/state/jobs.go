package state

import (
	"maps"
	"slices"

	"example.com/tenure/internal/fleet/keys"
	"example.com/tenure/internal/fleet/load"
)

// unreportedJob is the cause for a tenant that only its hint lists.
const unreportedJob = "a job is failing; its error is in the table _tenure_jobs of the tenant's database"

// PutHint takes in whether an alarm hint exists. The table keeps only those of tenants with
// failing jobs. Unlike a report, a hint outlives the replica that wrote it.
func (t *Table) PutHint(key string, exists bool) {
	tenant, ok := keys.Split(key).FailingTenant()
	if !ok {
		return
	}
	hints := slices.DeleteFunc(t.failingHints[tenant], func(other string) bool { return other == key })
	if exists {
		hints = append(hints, key)
	}
	t.failingHints[tenant] = hints
	if len(hints) == 0 {
		delete(t.failingHints, tenant)
	}
}

// CountFailingJobs returns the number of tenants whose hints say that a job fails.
func (t *Table) CountFailingJobs() int { return len(t.failingHints) }

func (t *Table) tenantsWithFailingJobs() []string { return slices.Collect(maps.Keys(t.failingHints)) }

// withFailingJobs completes the replicas' reports of failing jobs, which are limited in number.
func withFailingJobs(reported []Problem, tenants []string) []Problem {
	if len(tenants) == 0 {
		return reported
	}
	problems := slices.DeleteFunc(reported, func(p Problem) bool { return p.Kind == load.Job && p.Tenant == "" })
	listed := make(map[string]bool)
	for _, p := range problems {
		if p.Kind == load.Job {
			listed[p.Tenant] = true
		}
	}
	slices.Sort(tenants)
	for _, tenant := range tenants {
		if !listed[tenant] {
			problems = append(problems, Problem{Kind: load.Job, Tenant: tenant, Cause: unreportedJob})
		}
	}
	return problems
}
