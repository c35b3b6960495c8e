package clocks

import (
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
)

func TestCorrect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const lead = 30 * 24 * time.Hour
		var offset time.Duration
		c := New(func() time.Time { return time.Now().Add(offset) })
		for _, test := range []struct{ offset, at, want time.Duration }{
			{0, time.Second, time.Second},
			{Slack, Slack, Slack},
			{lead, lead + time.Second, time.Second},
			{lead, time.Hour, time.Hour},
			{lead, lead + time.Hour, lead + time.Hour}, // it may be a date that a user has chosen
			{-lead, -lead, -lead},
		} {
			offset = test.offset
			if got := time.Until(c.Correct(time.Now().Add(test.at))); got != test.want {
				t.Errorf("with an offset of %v, %v became %v, want %v", test.offset, test.at, got, test.want)
			}
		}
	})
}

// observe shows a Clock the reading of a replica that has run for a day, and returns the replica's owner.
func observe(c *Clock, owner, host string, offset time.Duration) string {
	r := Reading{Time: time.Now().Add(offset), Host: host, Uptime: 24 * time.Hour}
	c.Observe(tenure.Record{Key: r.Key("shop", owner), Owner: owner, Held: true})
	return owner
}

// Virtual time has no monotonic reading, so the real clock is the wrong one. The test does not wait.
func TestCorrectConvertsEveryDelay(t *testing.T) {
	const day = 24 * time.Hour
	for _, offset := range []time.Duration{30 * day, -30 * day, time.Hour} {
		c := New(time.Now)
		c.Review(map[string]bool{observe(c, "a/1", "a", -offset): true})
		for _, delay := range []time.Duration{time.Hour, 365 * day} {
			at := time.Now().Add(delay)
			if got := at.Sub(c.Correct(at)); (got - offset).Abs() > Tolerance {
				t.Errorf("with an offset of %v, a delay of %v was corrected by %v", offset, delay, got)
			}
			if date := at.Round(0); !c.Correct(date).Equal(date) {
				t.Errorf("with an offset of %v, the date %v became %v", offset, date, c.Correct(date))
			}
		}
		c.Review(nil)
		if at := time.Now().Add(time.Hour); !c.Correct(at).Equal(at) {
			t.Errorf("with an offset of %v, a replica that is alone has corrected a delay", offset)
		}
	}
}

func TestReplicasOnOneHostHaveOneVote(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const lead = 30 * 24 * time.Hour
		var offset time.Duration
		c := New(func() time.Time { return time.Now().Add(offset) })
		running := map[string]bool{observe(c, "a/1", "other", 0): true}
		offset = lead
		neighbour := Reading{Time: c.Now(), Host: Host(), Wrong: true}
		c.Observe(tenure.Record{Key: neighbour.Key("shop", "b/1"), Owner: "b/1", Held: true})
		running["b/1"] = true
		c.Review(running)
		if c.Offset() != lead {
			t.Errorf("the offset is %v against one other host, want %v", c.Offset(), lead)
		}
		running[observe(c, "c/1", "third", lead)] = true
		c.Review(running)
		if c.Offset() != 0 {
			t.Errorf("the offset is %v although a third host agrees", c.Offset())
		}
	})
}

func TestEarliestClockWinsATie(t *testing.T) {
	const day = 24 * time.Hour
	for _, offsets := range []map[string]time.Duration{
		{"a/1": 0, "b/1": -day},
		{"a/1": -day, "b/1": 0},
		{"a/1": 0, "b/1": -day, "c/1": day},
	} {
		synctest.Test(t, func(t *testing.T) {
			replicas, running := make(map[string]*Clock), make(map[string]bool)
			for owner, offset := range offsets {
				replicas[owner] = New(func() time.Time { return time.Now().Add(offset) })
				running[owner] = true
			}
			for round := range 10 { // all readings of a round cross each other
				var records []tenure.Record
				for owner, c := range replicas {
					r, _ := c.Review(running)
					records = append(records, tenure.Record{Key: r.Key("shop", owner), Owner: owner, Held: true})
					if got, want := c.Offset(), offsets[owner]+day; round > 5 && got != want {
						t.Fatalf("with the clocks %v, %s has an offset of %v, want %v", offsets, owner, got, want)
					}
				}
				for owner, c := range replicas {
					for _, record := range records {
						if record.Owner != owner {
							c.Observe(record)
						}
					}
				}
			}
		})
	}
}
