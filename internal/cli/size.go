package cli

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

// sizePattern requires a unit, because a bare number could mean bytes or MiB.
var sizePattern = regexp.MustCompile(`^(\d{1,19}(?:\.\d+)?) ?(?:([KMGT])(I?)B?|B)$`)

// parseSize reads a size as Kubernetes writes it, with an optional B and in any case.
func parseSize(text string) (bytes int64, ok bool) {
	m := sizePattern.FindStringSubmatch(strings.ToUpper(text))
	if m == nil {
		return 0, text == "0"
	}
	size, _ := strconv.ParseFloat(m[1], 64) // the pattern has checked it
	unit := 1000.0
	if m[3] == "I" {
		unit = 1024
	}
	for range strings.Index("BKMGT", m[2]) {
		size *= unit
	}
	return int64(size), size < 1<<62
}

// size declares a flag of a number of bytes.
func (f *flags) size(name, usage, fallback string, least int64) *int64 {
	value, _ := parseSize(fallback)
	f.add(flagRow{name: name, value: "SIZE", usage: fmt.Sprintf("%s (default %s)", usage, fallback)}, func(text string) error {
		var ok bool
		if value, ok = parseSize(strings.TrimSpace(text)); !ok {
			return invalid(name, strconv.Quote(text), "a size with a unit, such as 500MiB, 2Gi or 1.5GB")
		} else if value < least {
			return invalid(name, strconv.Quote(text), fmt.Sprint("at least ", least, " byte"))
		}
		return nil
	})
	return &value
}
