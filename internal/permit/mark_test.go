package permit

import (
	"regexp"
	"testing"
)

// A leader of 0.12.0 exempts exactly the owners that match this pattern. Later releases must
// recognize those owners, and must write no other mark.
var releasedMark = regexp.MustCompile(`/~[a-z2-7]{15}$`)

func TestReleasedLeaderRecognizesTheMark(t *testing.T) {
	for range 1000 {
		for _, marked := range []bool{true, false} {
			owner := "r1/" + NewIncarnation(marked)
			if releasedMark.MatchString(owner) != marked {
				t.Fatalf("NewIncarnation(%t) gives the owner %s", marked, owner)
			}
		}
	}
}

func TestReleasedMarkIsRecognized(t *testing.T) {
	for char := range byte(128) {
		for position := range len("/~abcdefghijklm27") {
			suffix := []byte("/~abcdefghijklm27")
			suffix[position] = char
			owner := "r1" + string(suffix)
			if got, want := Marked(owner), releasedMark.MatchString(owner); got != want {
				t.Errorf("Marked(%q) is %t, want %t", owner, got, want)
			}
		}
	}
}
