package httpapi

import (
	"math"
	"slices"
	"time"

	"example.com/tenure/internal/history"
)

// A timeline draws who owned a key when, with one lane per owner.
type timeline struct {
	Start, End time.Time
	Lanes      []lane
}

type lane struct {
	Label, Class string
	Bars         []bar
}

// A bar is a period in a lane. X and Width are percentages.
type bar struct {
	X, Width float64
	From, To time.Time
}

// minBar keeps short periods visible.
const minBar = 0.4

// newTimeline draws events, newest first, up to end. If the last tenure has expired,
// expiredAt says when.
func newTimeline(events []history.Event, end, expiredAt time.Time) *timeline {
	if len(events) == 0 {
		return nil
	}
	t := &timeline{Start: events[len(events)-1].Time, End: end}
	var owner *history.Tenure // until end, according to the next event; nil if unknown
	if !expiredAt.IsZero() && expiredAt.After(events[0].Time) {
		t.add("expired", "bad", expiredAt, end)
		end = expiredAt
	}
	for _, e := range events {
		if e.Cause != history.Gap {
			owner = &e.To
		}
		if owner != nil && owner.Owner == "" {
			t.add("no owner", "free", e.Time, end)
		} else if owner != nil {
			t.add(owner.Owner, "held", e.Time, end)
		}
		owner, end = &e.From, e.Time
		if e.Cause == history.Gap {
			t.add("not recorded", "warn", e.Since, e.Time)
			owner, end = nil, e.Since
		}
	}
	if len(t.Lanes) == 0 {
		return nil
	}
	slices.Reverse(t.Lanes)
	return t
}

func (t *timeline) add(label, class string, from, to time.Time) {
	if from.Before(t.Start) || !t.End.After(t.Start) {
		return
	}
	percent := func(d time.Duration) float64 { return math.Round(1e4*d.Seconds()/t.End.Sub(t.Start).Seconds()) / 100 }
	i := slices.IndexFunc(t.Lanes, func(l lane) bool { return l.Label == label && l.Class == class })
	if i < 0 {
		i, t.Lanes = len(t.Lanes), append(t.Lanes, lane{Label: label, Class: class})
	}
	t.Lanes[i].Bars = append(t.Lanes[i].Bars, bar{min(percent(from.Sub(t.Start)), 100-minBar), max(percent(to.Sub(from)), minBar), from, to})
}
