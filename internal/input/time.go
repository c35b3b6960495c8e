package input

import (
	"cmp"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"

	"example.com/tenure"
)

// Time parses a past instant: RFC 3339, a date with an optional time, a time of day
// (its most recent occurrence), a Unix time, or a duration before now. A time without a
// zone is in now's location. The error is a [*tenure.InvalidError] for field.
func Time(field, text string, now time.Time) (time.Time, error) {
	at, ok := parseTime(strings.TrimSpace(text), now)
	if !ok || at.After(now) {
		return time.Time{}, &tenure.InvalidError{Field: field, Value: strconv.Quote(text),
			Bound: `a past time such as 03:12, "2025-01-31 03:12", 2025-01-31T03:12:00Z or "90m ago"`}
	}
	return at, nil
}

var (
	agoUnit  = regexp.MustCompile(`(\d+(?:\.\d+)?) ?(ms|s(?:ec(?:ond)?s?)?|m(?:in(?:ute)?s?)?|h(?:(?:ou)?rs?)?|d(?:ays?)?|w(?:eeks?)?)`)
	agoUnits = map[byte]time.Duration{'s': time.Second, 'm': time.Minute, 'h': time.Hour, 'd': 24 * time.Hour, 'w': 7 * 24 * time.Hour}
	unixTime = regexp.MustCompile(`^@?(\d{10})(?:\.?(\d{3}|\d{6}|\d{9}))?$`)
	// Only UTC and GMT are accepted by name: other abbreviations are ambiguous.
	zoneSuffix = regexp.MustCompile(` ?(?:(?:UTC|GMT)?([+-]\d\d:?\d\d)(?: [A-Z]{3,5})?|UTC|GMT|Z)$`)
)

// parseAgo parses a duration such as "-90m", "2d ago" or "1 hour 5 minutes ago".
func parseAgo(text string) (ago time.Duration, ok bool) {
	text = strings.TrimSuffix(strings.ToLower(text), " ago")
	if ago, err := time.ParseDuration(text); err == nil || text == "now" {
		return ago.Abs(), true
	}
	var sum float64
	for _, part := range agoUnit.FindAllStringSubmatch(text, -1) {
		count, _ := strconv.ParseFloat(part[1], 64) // an overflow is infinite, and refused below
		unit := agoUnits[part[2][0]]
		if part[2] == "ms" {
			unit = time.Millisecond
		}
		sum, ok = sum+count*float64(unit), true
	}
	return time.Duration(sum), ok && sum < math.MaxInt64 && strings.Trim(agoUnit.ReplaceAllString(text, ""), "-, ") == ""
}

func parseTime(text string, now time.Time) (time.Time, bool) {
	if ago, ok := parseAgo(text); ok {
		return now.Add(-ago), true
	}
	if unix := unixTime.FindStringSubmatch(text); unix != nil {
		seconds, _ := strconv.ParseInt(unix[1], 10, 64)
		nanos, _ := strconv.ParseInt((unix[2] + "000000000")[:9], 10, 64)
		return time.Unix(seconds, nanos), true
	}
	text = strings.ToUpper(text)
	if zone := zoneSuffix.FindStringSubmatch(text); zone != nil {
		offset, err := time.Parse("-0700", cmp.Or(strings.ReplaceAll(zone[1], ":", ""), "+0000"))
		if err != nil {
			return time.Time{}, false
		}
		_, seconds := offset.Zone()
		text, now = strings.TrimSuffix(text, zone[0]), now.In(time.FixedZone("", seconds))
	}
	text = strings.Replace(strings.ReplaceAll(text, "/", "-"), " ", "T", 1)
	for _, layout := range []string{"2006-01-02T15:04:05", "2006-01-02T15:04", time.DateOnly} {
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
