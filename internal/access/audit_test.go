package access

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/auth"
)

func TestAuditLimitsEachCallerAndKind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		audit := NewAudit(hclog.New(&hclog.LoggerOptions{Output: &log}), tenure.MonotonicClock())
		noisy, quiet := &Guard{Caller: auth.Caller{Name: "noisy"}, Audit: audit}, &Guard{Caller: auth.Caller{Name: "quiet"}, Audit: audit}
		for range auditBurst + 77 {
			noisy.Key("get", "k", auth.Read)
		}
		quiet.Key("get", "k", auth.Read)
		noisy.Record(Admin, "remove", "id", "two\nlines")
		time.Sleep(2 * auditWindow)
		noisy.Key("get", "k", auth.Read)
		for text, want := range map[string]int{
			"request denied: caller=noisy": auditBurst + 1, "request denied: caller=quiet": 1, string(Admin): 1, "count=77": 1, "\n": auditBurst + 4,
		} {
			if got := strings.Count(log.String(), text); got != want {
				t.Errorf("%q appears %d times, want %d", text, got, want)
			}
		}
		if got := audit.Denials(); got != auditBurst+79 {
			t.Errorf("%d denials", got)
		}
	})
}
