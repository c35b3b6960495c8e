package cli

import (
	"time"

	"example.com/tenure/internal/input"
)

// instant parses the value of a flag as a past time, and warns if it is ambiguous.
func (c *call) instant(field, text string) (time.Time, error) {
	now := time.Now()
	if warning := input.TimeWarning(text, now); warning != "" {
		c.warnLater(warning)
	}
	return input.Time(field, text, now)
}

// warnLater warns once the flags have been read, and with them the output format.
func (c *call) warnLater(text string) {
	c.afterwards(func() error {
		c.warn(text)
		return nil
	})
}
