package cli

import (
	"errors"
	"testing"

	"example.com/tenure"
)

// A second node can refuse a request that the first one applied.
func TestRefusalAfterUnknownOutcome(t *testing.T) {
	for name, tc := range map[string]struct {
		last error
		want int
	}{
		"granted": {nil, 0},
		"lost":    {&tenure.LostError{Key: "k"}, exitLost},
		"held":    {&tenure.HeldError{}, exitUnavailable},
		"denied":  {&tenure.InvalidError{Field: "role"}, exitUnavailable},
		"quota":   {&tenure.InvalidError{Field: "key_count"}, exitUnavailable},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var next error = &tenure.UnavailableError{MaybeApplied: true}
			err := persist(t.Context(), "acquire", "k", func() (err error) {
				err, next = next, tc.last
				return err
			})
			var unavailable *tenure.UnavailableError
			if exitCode(err) != tc.want || errors.As(err, &unavailable) && !unavailable.MaybeApplied {
				t.Errorf("exit code %d (%v), want %d", exitCode(err), err, tc.want)
			}
		})
	}
}
