package host

import (
	"net/http"
	"testing"
	"time"
)

// An alarm that is accepted is never taken for none.
func FuzzParseOrders(f *testing.F) {
	f.Add("2030-01-31T09:00:00.5+01:00", "erase")
	f.Add("0001-01-01T00:00:00Z", "")
	f.Fuzz(func(t *testing.T, alarm, then string) {
		at, erase, err := parseOrders(http.Header{"Tenure-Alarm": {alarm}, "Tenure-Then": {then}})
		if at.IsZero() != (err != nil) || erase != (err == nil && then == "erase") {
			t.Errorf("got %v, %v, %v", at, erase, err)
		}
	})
}

// The fleet counts an alarm as failed if the same time is due afterwards.
func TestOverlappingRequestDoesNotFailAnAlarm(t *testing.T) {
	due := time.Now().Add(-time.Second)
	s := schedule{at: due}
	s.beginAlarm()
	s.advance(due) // the request read the schedule before the alarm cleared it
	s.replace(time.Time{})
	if next := s.next(); !next.After(due) || next.After(time.Now()) {
		t.Errorf("the next alarm is at %v, want it due but later than %v", next, due)
	}
	s.beginAlarm()
	if s.replace(time.Time{}); !s.next().IsZero() {
		t.Errorf("an alarm remains at %v", s.next())
	}
}
