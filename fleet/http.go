package fleet

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/httpproxy"
)

// passAgain is the pause after a request could not be passed on.
const passAgain = 50 * time.Millisecond

// PathValue returns a function for [Fleet.Handle] that finds the tenant in a
// wildcard of the mux's pattern.
func PathValue(name string) func(*http.Request) string {
	return func(r *http.Request) string { return r.PathValue(name) }
}

// Handle returns a handler of requests for tenants. Any replica takes any
// request: one for a tenant that another replica serves is passed on to that
// one, once, and one for a tenant that is on its way waits for it, at most for
// the Patience.
//
// The answer that serve writes leaves only after the tenant's lease has been
// looked at again. What is longer than a megabyte, or flushed, leaves in pieces,
// each after a look. The request's context ends with the lease, and when the
// tenant has to move and has waited for the request long enough; a stream should
// end then, and the client ask again. The request's body can't be read after that, and
// a stream be written to only for a tenth of the Patience.
//
// An error of serve is answered with 500 and logged, or with 503 if it matches
// [tenure.ErrFenced], [tenure.ErrUnavailable] or [ErrBroken], or if the tenant had to move
// and could not wait. What else a client should be told, serve writes itself, and returns
// nil. A tenant that does not exist is answered with 404.
func (f *Fleet[T]) Handle(tenant func(*http.Request) string, serve func(w http.ResponseWriter, r *http.Request, t T) error) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		forwarded := r.Header.Get(httpproxy.PassedBy) != "" // by another replica: it is not passed on again
		if forwarded {                                      // but what serve makes of it for others is one of its own
			r = r.Clone(r.Context())
			r.Header.Del(httpproxy.PassedBy)
		}
		name := tenant(r)
		wait, cancel := context.WithTimeout(r.Context(), f.cfg.Patience)
		defer cancel()
		pass := httpproxy.NewRequest(r, f.cfg.Transport, cmp.Or(f.cfg.Replica, "a gateway"))
		for tried := false; ; tried = true {
			p, err := f.find(r.Context(), wait, name)
			if err == nil {
				if tried { // to pass it on, which may have read of its body
					r = pass.Rewind(r.Context())
				}
				f.answer(w, r, p, serve)
				return
			}
			var elsewhere *ElsewhereError
			if !errors.As(err, &elsewhere) || forwarded {
				if forwarded && (elsewhere != nil || errors.Is(err, ErrNoTenant) || errors.Is(err, ErrClosed)) {
					w.Header().Set(httpproxy.Undone, "1") // who passed it on may know more of the tenant than this replica, or less
				}
				if elsewhere != nil {
					http.Error(w, err.Error(), http.StatusMisdirectedRequest)
					return
				}
				refuse(w, err)
				return
			}
			if again, err := pass.Forward(elsewhere.gone, w, elsewhere.Owner.Addr, elsewhere.isNew); !again {
				if err != nil {
					refuse(w, err)
				}
				return
			}
			f.mu.Lock()
			changed := f.nextChange(name)
			f.mu.Unlock()
			select {
			case <-changed:
			case <-time.After(passAgain):
			case <-wait.Done():
				refuse(w, &tenure.UnavailableError{Key: name, Reason: elsewhere.Owner.Replica + ", which serves it, can't be reached", Err: wait.Err()})
				return
			}
		}
	})
}

// answer serves a request here. Whatever comes of it, something may have been done.
func (f *Fleet[T]) answer(w http.ResponseWriter, r *http.Request, p *openTenant[T], serve func(w http.ResponseWriter, r *http.Request, t T) error) {
	a := httpproxy.NewResponse(w, r, p.lease, f.cfg.Patience/10)
	err := f.do(r.Context(), p, func(ctx context.Context, t T) error {
		return a.Serve(ctx, r, func(r *http.Request) error { return serve(a, r, t) })
	})
	if err == nil {
		a.Commit()
		return
	}
	a.Discard()
	if !again(err) && r.Context().Err() == nil {
		f.cfg.Logger.Error("a request failed", "tenant", p.tenant, "path", r.URL.Path, "error", err)
	}
	refuse(w, err)
}

// again reports whether a client should try again.
func again(err error) bool {
	return errors.Is(err, tenure.ErrFenced) || errors.Is(err, tenure.ErrUnavailable) || errors.Is(err, ErrBroken) || errors.Is(err, errMoved) || errors.Is(err, ErrClosed)
}

// refuse answers a request that was not served, or in vain.
func refuse(w http.ResponseWriter, err error) {
	status, text := http.StatusInternalServerError, "the request failed"
	switch {
	case errors.Is(err, ErrNoTenant):
		status, text = http.StatusNotFound, err.Error()
	case again(err):
		status, text = http.StatusServiceUnavailable, err.Error()
		w.Header().Set("Retry-After", "1")
	}
	http.Error(w, text, status)
}
