// Package differential_test checks that no client, handler or middleware can tell a fleet from one
// net/http server that pauses for the same time. It generates draws, plays each on both in virtual
// time, and shrinks every difference that accepted_test.go does not list.
//
// A failure prints its draw. To repeat one:
//
//	go test ./internal/fleet/httpproxy/differential -run TestDraws -draw 'via=other body=100 do=read'
package differential_test

import (
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"example.com/tenure/internal/longtest"
)

var (
	firstSeed = flag.Uint64("seed", 1, "the seed of the first draw")
	draws     = flag.Uint64("draws", 0, "the number of draws (default 1000, or 100 with -short, or 50 with SAMPLE_TESTS=1)")
	only      = flag.String("draw", "", "play only this draw, and print its difference")
	always    = flag.String("with", "", "add these words to every draw")
	shrinks   = flag.Bool("shrink", true, "shrink the draws that fail")
)

func TestMain(m *testing.M) {
	longtest.RelaxGC()
	longtest.OneCPU()
	m.Run()
}

// fields lists what is compared, the most serious first.
var fields = strings.Fields("runs status body header trailer request read context hints next log after calls flushed start end continue length")

// lateness is how much later than on one server a handler may start or a response may end.
const lateness = 700 * time.Millisecond

// A difference is the first field whose value in a fleet is not that on one server. It is zero if all are equal.
type difference struct{ field, fleet, plain string }

func (d difference) String() string {
	if d.field == "" {
		return "equal"
	}
	return fmt.Sprintf("%s: fleet %.300q, plain %.300q", d.field, d.fleet, d.plain)
}

func compare(t *testing.T, d draw) difference {
	got := play(t, d, (*world).startFleet)
	want := play(t, d, func(w *world) string { return w.startPlain(got.pause) })
	// No other difference may hide an overlap, and an accepted overlap hides no other difference.
	var overlap difference
	if text := got.seen["overlap"]; text != "" {
		overlap = difference{"overlap", text, ""}
		if !isAccepted(d, overlap) {
			return overlap
		}
	}
	for _, field := range fields {
		a, b := got.seen[field], want.seen[field]
		if a != b && !isHarmless(field, a, b) {
			return difference{field, a, b}
		}
		if field == "runs" && d.has("client=leaves") && (got.seen["status"] == "broken" || want.seen["status"] == "broken") {
			break // The client has not stayed to see the rest.
		}
		if field == "status" && a == "broken" {
			break
		}
	}
	return overlap
}

func isAccepted(d draw, found difference) bool {
	name, _ := accept(d, found)
	return name != ""
}

// isHarmless reports whether the fleet is earlier than one server or only slightly later, or has spared a later failure.
func isHarmless(field, got, want string) bool {
	switch field {
	case "start", "end":
		at, err := time.ParseDuration(got)
		due, _ := time.ParseDuration(want)
		return err == nil && at < due+lateness
	case "after", "next":
		return got == ""
	}
	return false
}

// shrink removes words for as long as the same field differs in a way that is not accepted.
func shrink(t *testing.T, d draw, found difference) (draw, difference) {
	for before := 0; *shrinks && before != len(d); {
		before = len(d)
		for i := len(d) - 1; i >= 0; i-- {
			smaller := d.without(i)
			next := compare(t, smaller)
			if next.field == found.field && !isAccepted(smaller, next) {
				d, found = smaller, next
			}
		}
	}
	return d, found
}

func TestDraws(t *testing.T) {
	if *only != "" {
		wantEqual(t, *only)
		return
	}
	count, counts := *draws, map[string]int{}
	if count == 0 && testing.Short() {
		count = 100
	} else if count == 0 {
		count = longtest.Draws[uint64](1000, 50)
	}
	for seed := *firstSeed; seed < *firstSeed+count; seed++ {
		d := newDraw(seed).with(strings.Fields(*always))
		counts[check(t, seed, d)]++
	}
	for _, name := range slices.Sorted(maps.Keys(counts)) {
		t.Logf("%5d %s", counts[name], name)
	}
}

// check plays one draw, and returns the name of its first difference. An accepted difference could hide
// another, so the draw is played again without the word that has caused it.
func check(t *testing.T, seed uint64, d draw) (verdict string) {
	found := compare(t, d)
	if testing.Verbose() {
		t.Logf("seed %d: %v", seed, found)
	}
	verdict = "equal"
	for found.field != "" {
		name, cause := accept(d, found)
		if name == "" {
			d, found = shrink(t, d, found)
			t.Errorf("seed %d: -draw '%v': %v", seed, d, found)
			return "not accepted"
		}
		if verdict == "equal" {
			verdict = name
		}
		d = d.without(cause)
		found = compare(t, d)
	}
	return verdict
}

// wantEqual accepts no difference that a client or a handler can see.
func wantEqual(t *testing.T, words string) {
	t.Helper()
	d := draw(strings.Fields(words))
	if found := compare(t, d); found.field != "" && !(found.field == "overlap" && isAccepted(d, found)) {
		t.Errorf("-draw '%v': %v", d, found)
	}
}

func must[V any](value V, err error) V {
	if err != nil {
		panic(err)
	}
	return value
}
