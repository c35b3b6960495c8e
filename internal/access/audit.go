package access

import (
	"cmp"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/auth"
	"example.com/tenure/internal/input"
)

// A Kind is a class of audit records. Its value is the log message.
type Kind string

// The kinds of audit records.
const (
	Denied Kind = "request denied"
	Admin  Kind = "administrative request"
	Forget Kind = "forget request"
)

// Each caller can log auditBurst records of each kind per auditWindow, so that a flood
// hides neither another caller nor another kind. Callers beyond maxSources share a limit.
const (
	auditBurst  = 20
	auditWindow = 10 * time.Second
	maxSources  = 256
)

// An Audit is a rate-limited log of sensitive requests.
type Audit struct {
	log   hclog.Logger
	clock tenure.Clock

	mu     sync.Mutex
	counts map[source]int // in the current window
	window tenure.Timer   // nil while counts is empty
	denied uint64
}

type source struct {
	kind   Kind
	caller string
}

// NewAudit returns an audit log that writes to log, which must not block.
func NewAudit(log hclog.Logger, clock tenure.Clock) *Audit {
	return &Audit{log: log, clock: clock, counts: map[source]int{}}
}

// Record logs a request of the caller. fields are pairs of names and values.
func (g *Guard) Record(kind Kind, op string, fields ...any) {
	caller := cmp.Or(g.Name, "anonymous")
	if g.Audit == nil || !g.Audit.admit(source{kind, caller}) {
		return
	}
	level := hclog.Info
	if kind == Denied {
		level = hclog.Warn
	}
	fields = append([]any{"caller", caller, "remote", g.Remote, "operation", op}, fields...)
	for i, field := range fields {
		if text, ok := field.(string); ok {
			fields[i] = input.Escape(fmt.Sprintf("%.1024s", text))
		}
	}
	g.Audit.log.Log(level, string(kind), fields...)
}

// RecordForget logs a forget and its outcome. A denied one was logged when it was denied.
func (g *Guard) RecordForget(key, owner string, epoch uint64, err error) {
	if g.RoleFor(key) >= auth.Lease {
		g.Record(Forget, "forget", "key", key, "owner", owner, "epoch", epoch, "result", Outcome(err))
	}
}

// Outcome returns the result field of an audit record.
func Outcome(err error) string {
	if err != nil {
		return err.Error()
	}
	return "ok"
}

func (a *Audit) admit(from source) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if from.kind == Denied {
		a.denied++
	}
	if a.window == nil {
		a.window = a.clock.AfterFunc(auditWindow, a.Flush)
	}
	if a.counts[from] == 0 && len(a.counts) >= maxSources {
		from.caller = "others"
	}
	a.counts[from]++
	return a.counts[from] <= auditBurst
}

// Flush ends the current window and logs how many records it suppressed.
func (a *Audit) Flush() {
	a.mu.Lock()
	defer a.mu.Unlock()
	for from, count := range a.counts {
		if count > auditBurst {
			a.log.Warn("audit records suppressed", "kind", string(from.kind), "caller", input.Escape(from.caller), "count", count-auditBurst)
		}
	}
	clear(a.counts)
	if a.window != nil {
		a.window.Stop()
		a.window = nil
	}
}

// Denials returns the number of denials, including those that were not logged.
func (a *Audit) Denials() uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.denied
}
