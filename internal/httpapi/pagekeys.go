package httpapi

import (
	"cmp"
	"context"
	"net/url"
	"slices"
	"strings"
	"time"

	"example.com/tenure"
	"example.com/tenure/auth"
	"example.com/tenure/internal/fleet/keys"
	"example.com/tenure/internal/fleet/keyspace"
	"example.com/tenure/internal/history"
	"example.com/tenure/internal/input"
)

const (
	pageLeases  = 25
	pageChanges = 20
	// searchPages is how many listings a search by replica name reads before it offers
	// a link to continue.
	searchPages = 50
	searchTime  = 3 * time.Second
)

// localState lists this node's own state without asking the leader, so that the
// status page works when there is none.
type localState struct{ Backend }

func (s localState) List(ctx context.Context, l tenure.Listing) (tenure.Page, error) {
	l.Cursor = cmp.Or(l.Cursor, "\x01") // only a first page needs the leader; this sorts before every key
	return s.Backend.List(ctx, l)
}

// showKey adds a key's record and history. For a name without a record it also finds
// the tenants of that name.
func (s *server) showKey(ctx context.Context, r *request, values url.Values, v *pageView) error {
	q, err := historyQuery(values)
	if err != nil {
		return err
	}
	keys := guardedKeys{localState{s.backend}, r.guard}
	for _, f := range v.Fleets {
		if strings.HasPrefix(v.Key, f.Fleet+"/") {
			v.Fleet = f.Fleet
		} else if tenant, _ := findRecord(ctx, keys, f.Fleet+"/t/"+v.Key); tenant != nil {
			v.Leases = append(v.Leases, *tenant)
		} else if f.OnDemand {
			v.Sleeping = append(v.Sleeping, f.Fleet+"/t/"+v.Key)
		}
	}
	if r.guard.RoleFor(v.Key) < auth.Read && len(v.Leases)+len(v.Sleeping) > 0 {
		return nil
	}
	record, err := findRecord(ctx, keys, v.Key)
	if err != nil {
		return err
	}
	end, expiredAt := cmp.Or(q.At, v.Now), time.Time{}
	v.NoRecord = record == nil
	if record != nil {
		v.Leases, v.Sleeping = append([]tenure.View{*record}, v.Leases...), nil
		if v.Fleet != "" && record.Record.Held {
			v.Replica, _, _ = strings.Cut(record.Record.Owner, "/")
		}
		if record.Expired && q.At.IsZero() && q.Before == 0 {
			expiredAt = v.Now.Add(-record.FreeFor)
		}
	}
	page, err := s.readHistory(r, q)
	if err != nil {
		return err
	}
	if q.Before != 0 && len(page.Events) > 0 {
		end = page.Events[0].Time
	}
	v.History, v.AtTime, v.Timeline = &page, q.At, newTimeline(page.Events, end, expiredAt)
	return nil
}

// hides reports whether a key only coordinates a fleet, and the prefix does not ask for it.
func (v *pageView) hides(key string) bool {
	k := keys.Split(key)
	return k.OfFleet() && k.Kind != keys.Tenant && len(v.Prefix) <= len(k.Fleet)+1 &&
		slices.ContainsFunc(v.Fleets, func(f fleetView) bool { return f.Fleet == k.Fleet })
}

// Unmask returns the key that is shown as the given one, whose forwarding secret is
// masked. It returns any other key unchanged.
func Unmask(ctx context.Context, records keyspace.Lister, key string) string {
	if prefix, _, masked := strings.Cut(key, input.HopMask); masked {
		page, _ := records.List(ctx, tenure.Listing{Prefix: prefix}) // the caller's own request reports a failure
		for _, v := range page.Views {
			if input.MaskHop(v.Record.Key) == key {
				return v.Record.Key
			}
		}
	}
	return key
}

// showLeases adds the leases and the recent changes of the cluster, a fleet, a
// replica or a search.
func (s *server) showLeases(ctx context.Context, r *request, values url.Values, v *pageView) (err error) {
	listing, owner := tenure.Listing{Prefix: v.Prefix, Cursor: values.Get("cursor"), Limit: pageLeases}, cmp.Or(v.Replica, v.Owner)
	if v.Fleet != "" {
		listing.Prefix = v.Fleet + "/t/"
	}
	if strings.Contains(owner, "/") {
		listing.Owner = owner
	} else if owner != "" {
		listing.Limit = tenure.MaxListing
	}
	if err := r.spend(listing.Limit * itemMemory); err != nil {
		return err
	}
	keys := guardedKeys{localState{s.backend}, r.guard}
	hidden := false
	for range searchPages {
		page, err := keys.List(ctx, listing)
		if err != nil {
			return err
		}
		for _, view := range page.Views {
			if !values.Has("internal") && v.hides(view.Record.Key) {
				hidden = true
			} else if owner == "" || HeldByReplica(view.Record, owner) {
				v.Leases = append(v.Leases, view)
			}
		}
		listing.Cursor = page.Cursor
		if page.Cursor == "" || len(v.Leases) >= pageLeases {
			break
		}
	}
	if len(v.Leases) > pageLeases {
		v.Leases, listing.Cursor = v.Leases[:pageLeases], v.Leases[pageLeases-1].Record.Key
	}
	if hidden {
		v.Reveal = "?" + strings.TrimPrefix(values.Encode()+"&internal=1", "&")
	}
	v.Listed = true
	if listing.Cursor != "" {
		values.Set("cursor", listing.Cursor)
		v.More = "?" + values.Encode()
	}
	if s.history != nil {
		v.Changes, err = s.history.Recent(ctx, listing.Prefix, pageChanges, func(e history.Event) bool {
			return r.guard.RoleFor(e.Key) >= auth.Read && (owner == "" || ofReplica(e.From.Owner, owner) || ofReplica(e.To.Owner, owner))
		})
	}
	return err
}
