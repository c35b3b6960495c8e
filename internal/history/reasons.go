package history

import (
	"cmp"
	"net/url"
	"strings"

	"example.com/tenure/internal/fleet/keys"
)

// A subject is the changes that a coordination key explains while it is held. Empty
// fields match every change.
type subject struct{ fleet, tenant, from, to string }

type explanation struct{ reason, key string }

// reasons follows the keys by which fleets announce why tenants move.
type reasons map[subject]explanation

// maxReasons limits the memory for keys that are never released.
const maxReasons = 1 << 15

// observe takes the next event and returns the fleet's reason for it, if any.
func (r reasons) observe(k keys.Key, e *Event) string {
	if k.Kind == keys.Tenant {
		return r.explain(k, e)
	}
	about, reason := announces(k)
	switch {
	case reason == "":
	case e.To.Owner != "":
		if len(r) >= maxReasons {
			clear(r)
		}
		r[about] = explanation{reason, e.Key}
	case r[about].key == e.Key:
		delete(r, about)
	}
	return ""
}

func (r reasons) explain(k keys.Key, e *Event) string {
	if len(r) == 0 || e.Cause == Takeover || e.Cause == Expired {
		return ""
	}
	return cmp.Or(
		r[subject{fleet: k.Fleet, tenant: k.Rest, to: e.To.Owner}].reason,
		r[subject{fleet: k.Fleet, tenant: k.Rest, from: e.From.Owner}].reason,
		r[subject{fleet: k.Fleet, from: e.From.Owner}].reason,
	)
}

// announces returns what a coordination key explains. The reason is empty for other keys.
func announces(k keys.Key) (about subject, reason string) {
	switch k.Kind {
	case keys.Plan: // REPLICA/ID/REASON/TENANT
		if p := strings.SplitN(k.Rest, "/", 4); len(p) == 4 {
			return subject{fleet: k.Fleet, tenant: p[3], to: p[0] + "/" + p[1]}, p[2]
		}
	case keys.Bar: // REPLICA/ID/TENANT
		if p := strings.SplitN(k.Rest, "/", 3); len(p) == 3 {
			return subject{fleet: k.Fleet, tenant: p[2], from: p[0] + "/" + p[1]}, "failed to open or close"
		}
	case keys.Retired:
		return subject{fleet: k.Fleet, tenant: k.Rest}, "retired"
	case keys.Membership: // OWNER?ATTRIBUTES
		owner, query, _ := strings.Cut(k.Rest, "?")
		if attributes, _ := url.ParseQuery(query); attributes.Has("leaving") {
			return subject{fleet: k.Fleet, from: owner}, "leaving"
		}
	}
	return subject{}, ""
}
