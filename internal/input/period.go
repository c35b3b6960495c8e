package input

import (
	"cmp"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"
)

const day = 24 * time.Hour

var (
	periodPart = regexp.MustCompile(`(\d+(?:\.\d+)?) ?(ms|mo(?:nths?)?|s(?:ec(?:ond)?s?)?|m(?:in(?:ute)?s?)?|h(?:(?:ou)?rs?)?|d(?:ays?)?|w(?:eeks?)?|y(?:(?:ea)?rs?)?)`)
	// periodUnits has the shortest prefix that identifies each unit.
	periodUnits = map[string]time.Duration{
		"ms": time.Millisecond, "s": time.Second, "m": time.Minute, "h": time.Hour,
		"d": day, "w": 7 * day, "mo": 30 * day, "y": 365 * day,
	}
	capitalM     = regexp.MustCompile(`(\d+) ?M\b`)
	likelyMonths = regexp.MustCompile(`^([12]?\d|36)m$`)
	// monthsInDate matches minutes that follow years, or that precede weeks or days.
	monthsInDate = regexp.MustCompile(`(?i)\d ?y[a-z]*[ ,]*(\d+) ?m(?:$|[^a-z])|(\d+) ?m[ ,]*\d+ ?[wd]`)
)

// Period parses a positive length of time, such as 30d, 1h30m, "12 hours" or 1y. A month has
// 30 days, and a year 365. It refuses 6M, which can mean minutes or months.
func Period(text string) (time.Duration, bool) {
	period, ok := parseLength(strings.ToLower(strings.TrimSpace(text)))
	return period, ok && period > 0 && !strings.Contains(text, "-") && !capitalM.MatchString(text)
}

// PeriodWarning returns a warning if [Period] reads minutes where the user may mean months.
// Otherwise it returns "".
func PeriodWarning(text string) string {
	return cmp.Or(minutesWarning(likelyMonths, strings.TrimSpace(text)), dateWarning(text))
}

func dateWarning(text string) string {
	m := monthsInDate.FindStringSubmatch(text)
	if m == nil {
		return ""
	}
	return fmt.Sprintf("%sm means %[1]s min; for months, write %[1]smo", m[1]+m[2])
}

func minutesWarning(pattern *regexp.Regexp, text string) string {
	m := pattern.FindStringSubmatch(text)
	if m == nil {
		return ""
	}
	return fmt.Sprintf("%s means %[2]s min; for months, write %[2]smo", m[0], m[1])
}

// parseLength parses a duration of Go, or lowercase parts such as "1 hour, 5 minutes".
func parseLength(text string) (length time.Duration, ok bool) {
	if length, err := time.ParseDuration(text); err == nil {
		return length.Abs(), true
	}
	parts := periodPart.FindAllStringSubmatch(text, -1)
	var sum float64
	for _, part := range parts {
		count, _ := strconv.ParseFloat(part[1], 64) // an overflow is infinite, and refused below
		name := part[2]
		unit, ok := periodUnits[name[:min(2, len(name))]]
		if !ok {
			unit = periodUnits[name[:1]]
		}
		sum += count * float64(unit)
	}
	rest := strings.Trim(periodPart.ReplaceAllString(text, ""), "-, ")
	return time.Duration(sum), len(parts) > 0 && sum < math.MaxInt64 && rest == ""
}
