package fleet

import (
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/input"
	"example.com/tenure/internal/tenanterr"
)

// ErrorText logs the error of a call of [Fleet.Route], and returns a text for the service's
// client. The text is fixed, except for an ID that finds the cause in this replica's log.
// [Fleet.Handle] does this for HTTP.
func (f *Fleet[T]) ErrorText(tenant, method string, outcome Outcome, err error) string {
	text, level := "the request failed", hclog.Error
	switch {
	case outcome == NotExecuted && errors.Is(err, ErrNoTenant):
		return fmt.Sprintf("%.64q: %v", tenant, ErrNoTenant) // clients choose these names, so they are not logged
	case outcome == NotExecuted && errors.Is(err, ErrFull):
		text, level = "unavailable (not applied): "+ErrFull.Error(), hclog.Warn
	case outcome == NotExecuted && errors.Is(err, tenanterr.ErrQuarantined):
		text, level = "unavailable (not applied): "+tenanterr.ErrQuarantined.Error(), hclog.Warn
	case outcome == NotExecuted:
		text, level = "unavailable (not applied): the tenant cannot be served now", hclog.Warn
	case outcome == Unknown:
		text, level = "unavailable (may have been applied): the request was interrupted", hclog.Warn
	}
	id, isNew := f.monitor.errorIDs.get(text, tenant+" "+method, err)
	if isNew {
		fields := []any{"error_id", id, "tenant", tenant, "route", method, "error", err}
		if last := f.lastError(tenant); last != "" && outcome == NotExecuted {
			fields = append(fields, "last_error", last)
		}
		f.cfg.Logger.Log(level, "a request failed", fields...)
	}
	return text + " (error ID " + id + ")"
}

// lastError returns why a tenant has recently failed, on this replica or on another one.
func (f *Fleet[T]) lastError(tenant string) string {
	if last, ok := f.monitor.failures.Last(tenant); ok {
		return last.Cause
	}
	return read(f, func(t *state.Table) string { return t.PublishedCause(tenant) })
}

// errorIDs gives identical errors within a few seconds one ID, and so one line in the log.
// In a flood, errors with the same root cause share an ID, whatever their tenant.
type errorIDs struct {
	mu      sync.Mutex
	recent  map[string]string
	expires time.Time
}

func (e *errorIDs) get(kind, call string, err error) (id string, isNew bool) {
	const reuseFor, flood, most = 10 * time.Second, 256, 1024
	const longest = 4096 // An error's text is shortened to this many bytes.
	text, root := kind+call+input.Shorten(err.Error(), longest), err
	for errors.Unwrap(root) != nil {
		root = errors.Unwrap(root)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if now := time.Now(); !now.Before(e.expires) || len(e.recent) >= most {
		e.recent, e.expires = make(map[string]string), now.Add(reuseFor)
	}
	if e.recent[text] == "" && len(e.recent) >= flood {
		text = kind + input.Shorten(root.Error(), longest)
	}
	if id = e.recent[text]; id != "" {
		return id, false
	}
	id = rand.Text()[:10]
	e.recent[text] = id
	return id, true
}
