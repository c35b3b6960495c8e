package fleet

import (
	"slices"
	"strings"
	"testing"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
)

// A run cannot detect an unsafe retry in a counter, or without a relay to the store.
func TestUntestedRetries(t *testing.T) {
	for _, c := range []struct {
		config Config
		note   string
		want   bool
	}{
		{Config{Model: history.ModelCounter}, "applied twice", true},
		{Config{Model: history.ModelSet}, "applied twice", false},
		{Config{}, "broken connections", true},
		{Config{}, "disks: ", true},
		{Config{}, "clocks: ", true},
		{Config{Relays: map[string]string{plan.ClusterRelay: ""}}, "broken connections", true},
		{Config{Relays: map[string]string{"db": ""}}, "broken connections", false},
	} {
		a, service := testArena(c.config)
		service.describe(new(history.Terms))
		a.noteUntested(new(plan.Plan))
		if got := slices.ContainsFunc(a.rec.early, func(e history.Event) bool { return strings.Contains(e.Msg, c.note) }); got != c.want {
			t.Errorf("model %q, relays %v: noted %q: got %v, want %v", c.config.Model, c.config.Relays, c.note, got, c.want)
		}
	}
}
