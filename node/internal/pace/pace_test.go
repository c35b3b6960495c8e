package pace

import (
	"testing"
	"time"
)

const ms = time.Millisecond

func TestTimeouts(t *testing.T) {
	fast := Delay{Sync: 5 * ms, RoundTrip: ms}
	slow := Delay{Sync: 300 * ms}
	far := Delay{RoundTrip: 300 * ms}
	hung := Delay{Sync: time.Hour}
	for _, c := range []struct {
		name                     string
		voters                   []Delay // the first is this node
		quorum                   int
		failed                   uint64
		contact, election, stall time.Duration
	}{
		{"fast", []Delay{fast, fast, fast}, 2, 0, 400 * ms, 400 * ms, 800 * ms},
		{"slow disks", []Delay{slow, slow, slow}, 2, 0, 900 * ms, 1800 * ms, 1800 * ms},
		{"only this disk is slow", []Delay{slow, fast, fast}, 2, 0, 400 * ms, 1800 * ms, 800 * ms},
		{"one of three is slow", []Delay{fast, fast, slow}, 2, 0, 400 * ms, 1800 * ms, 800 * ms},
		{"one of five is slow", []Delay{fast, fast, fast, fast, slow}, 3, 0, 400 * ms, 400 * ms, 800 * ms},
		{"the majority needs the slow one", []Delay{slow, fast}, 2, 0, 900 * ms, 1800 * ms, 1800 * ms},
		{"slow links", []Delay{{}, far, far}, 2, 0, 600 * ms, 1200 * ms, 800 * ms},
		{"failed terms", []Delay{fast, fast}, 2, 2, 400 * ms, 1600 * ms, 3200 * ms},
		{"cap of failed terms", []Delay{fast, fast}, 2, 1 << 60, 400 * ms, 4000 * ms, 8000 * ms},
		{"cap of delays", []Delay{hung, hung}, 2, 0, 4000 * ms, 4000 * ms, 8000 * ms},
	} {
		got := Conditions{Configured: 400 * ms, Own: c.voters[0], Voters: c.voters, Quorum: c.quorum, FailedTerms: c.failed}.Timeouts()
		if got.Contact != c.contact || got.Election != c.election || got.Stall != c.stall {
			t.Errorf("%s: got %+v, want %v, %v and %v", c.name, got, c.contact, c.election, c.stall)
		}
	}
}

func TestWindowIgnoresOnePause(t *testing.T) {
	var w Window
	want := []time.Duration{0, 1, 1, 50, 50, 50, 1}
	for i, d := range []time.Duration{1, 900, 1, 50, 1, 1, 1} {
		w.Add(d)
		if got := w.Estimate(); got != want[i] {
			t.Errorf("after measurement %d: got %v, want %v", i, got, want[i])
		}
	}
}
