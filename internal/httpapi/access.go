package httpapi

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

	"example.com/tenure"
	"example.com/tenure/auth"
	"example.com/tenure/internal/access"
)

// recheckInterval is how long a request can outlive the rights of its token.
const recheckInterval = time.Second

// authorize denies a request whose caller lacks the route's role for every key. The
// returned context is cancelled when the caller loses any of its rights.
func (s *server) authorize(w http.ResponseWriter, r *http.Request, route *route, guard *access.Guard) (context.Context, func(), error) {
	var denied *tenure.InvalidError
	if errors.As(guard.Operation(route.String(), route.role), &denied) {
		if guard.Highest() > auth.None {
			return nil, nil, denied
		}
		w.Header().Set("WWW-Authenticate", `Basic realm="Tenure: a token as the password"`) // makes a browser prompt for it
		return nil, nil, &refusedRequest{InvalidError: denied, status: http.StatusUnauthorized}
	}
	ctx, cancel := context.WithCancel(r.Context())
	if r.Header.Get("Authorization") != "" { // package auth closes connections whose certificate becomes invalid
		go func() {
			tick := time.NewTicker(recheckInterval)
			defer tick.Stop()
			for keepsRights(s.caller(r), guard.Caller, route.role) {
				select {
				case <-ctx.Done():
					return
				case <-tick.C:
				}
			}
			cancel()
		}()
	}
	return ctx, cancel, nil
}

// keepsRights reports whether now has the role need for every key for which before had it.
func keepsRights(now, before auth.Caller, need auth.Role) bool {
	lost := func(rule auth.Rule) bool { return rule.Role >= need && now.RoleFor(rule.Prefix) < need }
	return !lost(auth.Rule{Role: before.Role}) && !slices.ContainsFunc(before.Rules, lost)
}

// audited serves an administrative request and logs it with its outcome.
func audited(r *request, route *route) (any, error) {
	outcome := "aborted" // a handler aborts a response by panicking
	defer func() {
		r.guard.Record(access.Admin, route.String()+r.name, "request", string(r.body), "result", outcome)
	}()
	response, err := route.endpoint(r)
	outcome = access.Outcome(err)
	return response, err
}

// guardedKeys is the part of a backend that reads or changes keys, limited to one
// caller's rights.
type guardedKeys struct {
	backend Backend
	guard   *access.Guard
}

func (k guardedKeys) Acquire(ctx context.Context, req tenure.AcquireRequest) []tenure.Result {
	return access.Apply(k.guard, "acquire", req.Asks, func(a tenure.Ask) string { return a.Key }, func(allowed []tenure.Ask) []tenure.Result {
		req.Asks = allowed
		return k.backend.Acquire(ctx, req)
	})
}

func (k guardedKeys) Renew(ctx context.Context, req tenure.RenewRequest) []tenure.Result {
	return access.Apply(k.guard, "renew", req.Renewals, func(r tenure.Renewal) string { return r.Key }, func(allowed []tenure.Renewal) []tenure.Result {
		req.Renewals = allowed
		return k.backend.Renew(ctx, req)
	})
}

func (k guardedKeys) Release(ctx context.Context, req tenure.ReleaseRequest) []tenure.Result {
	return access.Apply(k.guard, "release", req.Endings, func(e tenure.Ending) string { return e.Key }, func(allowed []tenure.Ending) []tenure.Result {
		req.Endings = allowed
		results := k.backend.Release(ctx, req)
		if req.Forget {
			for i, result := range results {
				k.guard.RecordForget(allowed[i].Key, req.Owner, allowed[i].Epoch, result.Err)
			}
		}
		return results
	})
}

func (k guardedKeys) Forget(ctx context.Context, req tenure.ForgetRequest) []tenure.Result {
	return access.Apply(k.guard, "forget", req.Tenures, func(t tenure.Tenure) string { return t.Key }, func(allowed []tenure.Tenure) []tenure.Result {
		req.Tenures = allowed
		results := k.backend.Forget(ctx, req)
		for i, result := range results {
			k.guard.RecordForget(allowed[i].Key, req.Owner, allowed[i].Epoch, result.Err)
		}
		return results
	})
}

func (k guardedKeys) Get(ctx context.Context, key string) (tenure.View, error) {
	if err := k.guard.Key("get", key, auth.Read); err != nil {
		return tenure.View{}, err
	}
	return k.backend.Get(ctx, key)
}

func (k guardedKeys) List(ctx context.Context, l tenure.Listing) (tenure.Page, error) {
	return k.guard.List(ctx, l, k.backend.List)
}

func (k guardedKeys) Watch(o tenure.WatchOptions) (tenure.Watch, error) {
	o, err := k.guard.Watch(o)
	if err != nil {
		return nil, err
	}
	return k.backend.Watch(o)
}
