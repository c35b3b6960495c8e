package input

import (
	"strconv"
	"strings"
	"time"

	"example.com/tenure"
)

// Time parses a past instant: RFC 3339, a date with an optional time, a time of day
// (its most recent occurrence), or a duration before now. A time without a zone is in
// now's location. The error is a [*tenure.InvalidError] for field.
func Time(field, text string, now time.Time) (time.Time, error) {
	at, ok := parseTime(strings.TrimSpace(text), now)
	if !ok || at.After(now) {
		return time.Time{}, &tenure.InvalidError{Field: field, Value: strconv.Quote(text),
			Bound: `a past time such as 03:12, "2025-01-31 03:12", 2025-01-31T03:12:00Z or "90m ago"`}
	}
	return at, nil
}

func parseTime(text string, now time.Time) (time.Time, bool) {
	if ago, err := time.ParseDuration(strings.TrimSuffix(text, " ago")); err == nil {
		return now.Add(-ago.Abs()), true
	}
	text = strings.Replace(strings.ToUpper(text), " ", "T", 1)
	for _, layout := range []string{time.RFC3339, "2006-01-02T15:04:05Z0700", "2006-01-02T15:04Z07:00", "2006-01-02T15:04:05", "2006-01-02T15:04", time.DateOnly} {
		if at, err := time.ParseInLocation(layout, text, now.Location()); err == nil {
			return at, true
		}
	}
	for _, layout := range []string{time.TimeOnly, "15:04"} {
		if at, err := time.ParseInLocation(time.DateOnly+"T"+layout, now.Format(time.DateOnly)+"T"+text, now.Location()); err == nil {
			if at.After(now) {
				at = at.AddDate(0, 0, -1)
			}
			return at, true
		}
	}
	return time.Time{}, false
}
