package cli

import (
	"time"

	"example.com/tenure/internal/input"
)

// instant parses the value of a flag as a past time. If it is ambiguous, a warning follows
// once the output format is known.
func (c *call) instant(field, text string) (time.Time, error) {
	now := time.Now()
	if warning := input.TimeWarning(text, now); warning != "" {
		c.afterwards(func() error {
			c.warn(warning)
			return nil
		})
	}
	return input.Time(field, text, now)
}
