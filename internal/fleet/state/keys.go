package state

import (
	"maps"
	"net/url"
	"strconv"
	"strings"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/placement"
)

// The keys of a fleet all start with its name and a slash. Tenure keeps no
// values, so a key spells what it says:
//
//	NAME/t/TENANT                     held by who serves the tenant
//	NAME/m/OWNER?addr=...             held by a replica while it runs
//	NAME/planner                      held by the replica that plans
//	NAME/plan/OWNER/WHY/TENANT        held by the planner: OWNER should take the tenant
//	NAME/move/TENANT                  held by who is ready to take the tenant over
//	NAME/bar/OWNER/TENANT             held by a replica that can't open the tenant, or can't close it
//	NAME/unserved/SINCE/TENANT        held by the planner: nobody serves the tenant since that second, as none ever had it or some can't open it
//	NAME/cordon/REPLICA               the replica gets no tenants, until it is released
//	NAME/retired/TENANT               the tenant is served no more, until it is released
//
// The last two are marks: they count for as long as they are held, expired or
// not. All others count only while their owner holds its own key, which starts
// with NAME/m/. Keys of optional features are declared with the feature, and
// docs/design/fleet-protocol.md lists them all.
type Keys string

func (k Keys) Tenant(name string) string       { return string(k) + "/t/" + name }
func (k Keys) Members() string                 { return string(k) + "/m/" }
func (k Keys) Planner() string                 { return string(k) + "/planner" }
func (k Keys) Move(tenant string) string       { return string(k) + "/move/" + tenant }
func (k Keys) Bar(owner, tenant string) string { return string(k) + "/bar/" + owner + "/" + tenant }
func (k Keys) Cordon(replica string) string    { return string(k) + "/cordon/" + replica }
func (k Keys) Retired(tenant string) string    { return string(k) + "/retired/" + tenant }
func (k Keys) Unserved(tenant string, since time.Time) string {
	return string(k) + "/unserved/" + strconv.FormatInt(since.Unix(), 10) + "/" + tenant
}
func (k Keys) Plan(owner, tenant string, why placement.Reason) string {
	return string(k) + "/plan/" + owner + "/" + string(why) + "/" + tenant
}

// Member spells what a replica says of itself.
func (k Keys) Member(owner string, m Member, attrs url.Values) string {
	q := url.Values{"addr": {m.Addr}}
	maps.Copy(q, attrs)
	if m.Version != "" {
		q.Set("version", m.Version)
	}
	if m.Leaving {
		q.Set("leaving", "1")
	}
	return k.Members() + owner + "?" + q.Encode()
}

// cutOwner cuts an owner, who is a replica's name, a slash and its incarnation, off what
// follows in a key.
func cutOwner(rest string) (owner, after string) {
	replica := strings.IndexByte(rest, '/') + 1
	incarnation, after, _ := strings.Cut(rest[replica:], "/")
	return rest[:replica+len(incarnation)], after
}

// longestTenant is the most bytes that a tenant's name may have: there is room for
// it in every key that says something of it.
const longestTenant = 256

// IsTenant reports whether a tenant can have the name.
func IsTenant(name string) bool {
	return name != "" && len(name) <= longestTenant && tenure.ValidateKey(name) == nil
}
