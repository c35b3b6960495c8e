package input

import (
	"cmp"
	"fmt"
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

// TimeWarning returns a warning if text, which [Time] accepts, has a second likely meaning.
// Otherwise it returns "".
func TimeWarning(text string, now time.Time) string {
	at, ok := parseWallClock(text, now)
	if !ok {
		return cmp.Or(minutesWarning(capitalM, text), dateWarning(text))
	}
	_, offset := at.Zone()
	for _, nearby := range []time.Time{at.Add(-day), at.Add(day)} {
		_, otherOffset := nearby.Zone()
		other := at.Add(time.Duration(offset-otherOffset) * time.Second)
		if !other.Equal(at) && other.Format(time.DateTime) == at.Format(time.DateTime) {
			return fmt.Sprintf("%s occurs twice, because the clocks were set back, and means %s; the other one is %s",
				strings.TrimSpace(text), at.Format(time.RFC3339), other.Format(time.RFC3339))
		}
	}
	return ""
}

var (
	unixTime = regexp.MustCompile(`^@?(\d{10})(?:\.(\d{1,9})|(\d{3}|\d{6}|\d{9}))?$`)
	// Only UTC and GMT are accepted by name everywhere: other abbreviations are ambiguous.
	zoneSuffix = regexp.MustCompile(` ?(?:(?:UTC|GMT)?([+-]\d\d:?\d\d)(?: [A-Z]{3,5})?|UTC|GMT|Z)$`)
	// hourOffset matches the zone that PostgreSQL prints, but not the day of a date.
	hourOffset = regexp.MustCompile(`:\d\d(?:\.\d+)?(?:[AP]M)? ?[+-]\d\d$`)
	// namedMonth matches a date as date(1) and HTTP write it. The year can follow the time.
	namedMonth = regexp.MustCompile(`^(?:[A-Z]{3},? )?(?:([A-Z]{3} \d\d?)|(\d\d?) ([A-Z]{3})),?(.*?) (\d{4})\b,?(.*)$`)
	// weekday matches the start of a time of systemctl, and yearless a time of journalctl.
	weekday  = regexp.MustCompile(`^(?:MON|TUE|WED|THU|FRI|SAT|SUN),? (\d{4}-)`)
	yearless = regexp.MustCompile(`^[A-Z]{3} \d\d? [\d:.]+:[\d.]+$`)
	clocks   = []string{time.TimeOnly, "15:04", "3:04:05PM", "3:04PM", "3PM"}
)

func parseTime(text string, now time.Time) (time.Time, bool) {
	length := strings.TrimSuffix(strings.ToLower(text), " ago")
	if ago, ok := parseLength(length); ok || length == "now" {
		return now.Add(-ago), true
	}
	if unix := unixTime.FindStringSubmatch(text); unix != nil {
		seconds, _ := strconv.ParseInt(unix[1], 10, 64)
		nanos, _ := strconv.ParseInt((unix[2] + unix[3] + "000000000")[:9], 10, 64)
		return time.Unix(seconds, nanos), true
	}
	return parseWallClock(text, now)
}

// parseWallClock parses a date, a time of day or both, with an optional zone.
func parseWallClock(text string, now time.Time) (time.Time, bool) {
	text = strings.Join(strings.Fields(strings.ToUpper(text)), " ")
	text = strings.NewReplacer(" AM", "AM", " PM", "PM", "/", "-").Replace(text)
	text = weekday.ReplaceAllString(text, "$1")
	if yearless.MatchString(text) {
		at, ok := parseWallClock(fmt.Sprint(text, " ", now.Year()), now)
		if at.After(now.AddDate(0, 1, 0)) { // a nearer time is a mistake, and not from last year
			at = at.AddDate(-1, 0, 0)
		}
		return at, ok
	}
	text, zone := cutZone(numericDate(text), now)
	now = now.In(zone)
	today, yesterday := now.Format(time.DateOnly), now.AddDate(0, 0, -1).Format(time.DateOnly)
	text = strings.NewReplacer("TODAY ", today+" ", "YESTERDAY ", yesterday+" ").Replace(text)
	text = strings.Replace(text, " ", "T", 1)
	for _, clock := range clocks {
		layout := time.DateOnly + "T" + clock
		if at, err := time.ParseInLocation(layout, text, zone); err == nil {
			return at, true
		}
		if at, err := time.ParseInLocation(layout, today+"T"+text, zone); err == nil {
			if at.After(now) {
				at = at.AddDate(0, 0, -1)
			}
			return at, true
		}
	}
	at, err := time.ParseInLocation(time.DateOnly, text, zone)
	return at, err == nil
}

// numericDate rewrites a date that names its month, and returns other text unchanged.
func numericDate(text string) string {
	m := namedMonth.FindStringSubmatch(text)
	if m == nil {
		return text
	}
	date, err := time.Parse("Jan 2 2006", cmp.Or(m[1], m[3]+" "+m[2])+" "+m[5])
	if err != nil {
		return text
	}
	return date.Format(time.DateOnly) + m[4] + m[6]
}

// cutZone removes a zone from the end of text. Without a valid one, it returns now's location.
func cutZone(text string, now time.Time) (string, *time.Location) {
	if hourOffset.MatchString(text) {
		text += "00"
	}
	if zone := zoneSuffix.FindStringSubmatch(text); zone != nil {
		if offset, err := time.Parse("-0700", cmp.Or(strings.ReplaceAll(zone[1], ":", ""), "+0000")); err == nil {
			_, seconds := offset.Zone()
			return strings.TrimSuffix(text, zone[0]), time.FixedZone("", seconds)
		}
	}
	for months := range 12 { // the location's own abbreviations, for summer and winter
		name, seconds := now.AddDate(0, -months, 0).Zone()
		if rest, ok := strings.CutSuffix(text, " "+strings.ToUpper(name)); ok {
			return rest, time.FixedZone(name, seconds)
		}
	}
	return text, now.Location()
}
