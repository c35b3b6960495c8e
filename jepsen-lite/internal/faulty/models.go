package main

import (
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Every model stores the bodies of its writes. For the model later, a body is VALUE@DUE with
// the time in Unix milliseconds, and the work is to add VALUE.

// view returns the body of a read's response.
func view(values []string) string {
	switch *model {
	case "register":
		values = values[max(0, len(values)-1):]
	case "counter":
		return fmt.Sprint(len(values))
	case "later":
		values = slices.DeleteFunc(slices.Clone(values), func(v string) bool { return strings.Contains(v, "@") })
	}
	return strings.Join(values, "\n")
}

// runWork runs the due work of every key that this replica owns or can acquire.
func runWork() {
	for range time.Tick(*ttl / 10) {
		if seals, _ := filepath.Glob(filepath.Join(*dir, "*.seal.*")); !*lostTimers {
			for _, path := range seals {
				key, _, _ := strings.Cut(filepath.Base(path), ".")
				tenantOf(key)
			}
		}
		for _, t := range tenants.Range {
			if own, err := t.(*tenant).open(); err == nil {
				own.runDue(time.Now())
			}
		}
	}
}

func (t *tenure) runDue(now time.Time) {
	values, done := t.snapshot(), make(map[string]bool)
	for _, v := range values {
		done[v] = true
	}
	for _, v := range values {
		value, text, scheduled := strings.Cut(v, "@")
		if due, _ := strconv.ParseInt(text, 10, 64); scheduled && !done[value] && due <= now.UnixMilli() && t.add(value) != nil {
			return // the next owner runs it
		}
	}
}
