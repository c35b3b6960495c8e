package keys

import (
	"maps"
	"net/url"
	"strconv"
	"strings"
	"time"
)

// A Fleet is the name of a fleet. Its methods format the fleet's keys.
//
// A mark counts for as long as it is held, even after it has expired. Most other keys
// count only while their owner holds its member key.
type Fleet string

// Key returns FLEET/KIND/PART/PART...
func (f Fleet) Key(kind Kind, parts ...string) string {
	if len(parts) == 0 {
		return string(f) + "/" + string(kind)
	}
	return string(f) + "/" + string(kind) + "/" + strings.Join(parts, "/")
}

// Prefix returns the prefix of all keys of a kind that has parts.
func (f Fleet) Prefix(kind Kind) string { return f.Key(kind, "") }

func number[N int | int64](n N) string { return strconv.FormatInt(int64(n), 10) }

// Tenant is held by the replica that serves the tenant.
func (f Fleet) Tenant(name string) string { return f.Key(Tenant, name) }

// A Member is what a running replica announces.
type Member struct {
	Replica string
	Addr    string
	Version string
	Leaving bool // its tenants are being handed over
}

// Member is held by a replica while it runs.
func (f Fleet) Member(owner string, m Member, attrs url.Values) string {
	q := url.Values{"addr": {m.Addr}}
	maps.Copy(q, attrs)
	if m.Version != "" {
		q.Set("version", m.Version)
	}
	if m.Leaving {
		q.Set("leaving", "1")
	}
	return f.Key(Membership, owner+"?"+q.Encode())
}

// Members is the prefix of all member keys.
func (f Fleet) Members() string { return f.Prefix(Membership) }

// Planner is held by the replica that plans.
func (f Fleet) Planner() string { return f.Key(Planner) }

// Plan is held by the planner to propose that owner takes the tenant.
func (f Fleet) Plan(owner, tenant, why string) string { return f.Key(Plan, owner, why, tenant) }

// Move is held by the replica that is ready to take the tenant over.
func (f Fleet) Move(tenant string) string { return f.Key(Move, tenant) }

// Bar is held by a replica that cannot open or close the tenant, or whose fixed list lacks it.
func (f Fleet) Bar(owner, tenant string) string { return f.Key(Bar, owner, tenant) }

// Listed is held by a replica whose fixed list has a tenant that other lists may lack.
func (f Fleet) Listed(owner, tenant string) string { return f.Key(Listed, owner, tenant) }

// Unserved is held by the planner for a tenant that no replica has served since then.
func (f Fleet) Unserved(tenant string, since time.Time) string {
	return f.Key(Unserved, number(since.Unix()), tenant)
}

// Cordon is the mark of a replica that gets no tenants.
func (f Fleet) Cordon(replica string) string { return f.Key(Cordon, replica) }

// Retired is the mark of a tenant that is no longer served.
func (f Fleet) Retired(tenant string) string { return f.Key(Retired, tenant) }

// DemandMark is the mark that keeps a fleet in on-demand mode.
func (f Fleet) DemandMark() string { return f.Key(OnDemand) }

// Full is held by a replica that cannot open another tenant.
func (f Fleet) Full(owner string) string { return f.Key(Full, owner) }

// Backlog is held by a replica whose tenants wait for their turn to open.
func (f Fleet) Backlog(owner string) string { return f.Key(Backlog, owner) }

// Counts is held by a replica that has evicted tenants or refused requests.
func (f Fleet) Counts(owner string, evictions, refusals uint64) string {
	return f.Key(Counts, owner, strconv.FormatUint(evictions, 10), strconv.FormatUint(refusals, 10))
}

// Weight states the weight of a heavy tenant.
func (f Fleet) Weight(tenant string, weight int64) string {
	return f.Key(Weight, number(weight), tenant)
}

// Mean states the mean weight of a replica's other tenants.
func (f Fleet) Mean(owner string, weight int64) string { return f.Key(Mean, number(weight), owner) }

// Unreachable is held by a reporter that cannot reach the target.
func (f Fleet) Unreachable(reporter, target string) string {
	return f.Key(Unreachable, reporter, target)
}

// Opening says that a replica is opening tenants. n distinguishes its keys.
func (f Fleet) Opening(owner string, n int) string { return f.Key(Opening, owner, number(n)) }

// Opened says that a replica has recently opened tenants. n distinguishes its keys.
func (f Fleet) Opened(owner string, n int) string { return f.Key(Opened, owner, number(n)) }

// Trial says that a replica is opening the tenant, after n-1 failed trials.
func (f Fleet) Trial(owner, tenant string, n int, began time.Time) string {
	return f.Key(Trial, owner, number(n), number(began.UnixMilli()), tenant)
}

// Probation says that a replica has recently opened the tenant, after n-1 failed
// probations.
func (f Fleet) Probation(owner, tenant string, n int, began time.Time) string {
	return f.Key(Probation, owner, number(n), number(began.UnixMilli()), tenant)
}
