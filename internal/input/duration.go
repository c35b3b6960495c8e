package input

import (
	"errors"
	"strings"
	"time"
)

// A Duration is a flag that accepts a duration of Go, and also a [Period] such as 5min.
type Duration time.Duration

// Set implements flag.Value.
func (d *Duration) Set(text string) error {
	length, err := time.ParseDuration(strings.TrimSpace(text))
	if err != nil {
		var ok bool
		length, ok = Period(text)
		if !ok {
			return errors.New("must be a duration such as 500ms, 10s or 1m30s")
		}
	}
	*d = Duration(length)
	return nil
}

func (d *Duration) String() string { return time.Duration(*d).String() }

// Get implements flag.Getter, and returns a [time.Duration].
func (d *Duration) Get() any { return time.Duration(*d) }
