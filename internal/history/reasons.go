package history

import (
	"cmp"
	"net/url"
	"slices"
	"strings"
)

// A fleetKey is a key split as FLEET/KIND/REST; see internal/fleet/state.
type fleetKey struct{ fleet, kind, rest string }

func splitKey(key string) (k fleetKey) {
	k.fleet, key, _ = strings.Cut(key, "/")
	k.kind, k.rest, _ = strings.Cut(key, "/")
	return k
}

func (k fleetKey) isTenant() bool { return k.kind == "t" }

// coordinates reports whether the key is a message between replicas.
func (k fleetKey) coordinates() bool {
	return slices.Contains([]string{"m", "plan", "planner", "move", "bar", "unserved", "weight", "mean", "unreachable", "opening", "opened", "probation", "trial", "full", "counts"}, k.kind)
}

// A subject is the changes that a coordination key explains while it is held. Empty
// fields match every change.
type subject struct{ fleet, tenant, from, to string }

type explanation struct{ reason, key string }

// reasons follows the keys by which fleets announce why tenants move.
type reasons map[subject]explanation

// maxReasons limits the memory for keys that are never released.
const maxReasons = 1 << 15

// observe takes the next event and returns the fleet's reason for it, if any.
func (r reasons) observe(k fleetKey, e *Event) string {
	if k.isTenant() {
		return r.explain(k, e)
	}
	about, reason := k.announces()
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

func (r reasons) explain(k fleetKey, e *Event) string {
	if len(r) == 0 || e.Cause == Takeover || e.Cause == Expired {
		return ""
	}
	return cmp.Or(
		r[subject{fleet: k.fleet, tenant: k.rest, to: e.To.Owner}].reason,
		r[subject{fleet: k.fleet, tenant: k.rest, from: e.From.Owner}].reason,
		r[subject{fleet: k.fleet, from: e.From.Owner}].reason,
	)
}

// announces returns what a coordination key explains. The reason is empty for other keys.
func (k fleetKey) announces() (about subject, reason string) {
	switch k.kind {
	case "plan": // REPLICA/ID/REASON/TENANT
		if p := strings.SplitN(k.rest, "/", 4); len(p) == 4 {
			return subject{fleet: k.fleet, tenant: p[3], to: p[0] + "/" + p[1]}, p[2]
		}
	case "bar": // REPLICA/ID/TENANT
		if p := strings.SplitN(k.rest, "/", 3); len(p) == 3 {
			return subject{fleet: k.fleet, tenant: p[2], from: p[0] + "/" + p[1]}, "failed to open or close"
		}
	case "retired":
		return subject{fleet: k.fleet, tenant: k.rest}, "retired"
	case "m": // OWNER?ATTRIBUTES
		owner, query, _ := strings.Cut(k.rest, "?")
		if attributes, _ := url.ParseQuery(query); attributes.Has("leaving") {
			return subject{fleet: k.fleet, from: owner}, "leaving"
		}
	}
	return subject{}, ""
}
