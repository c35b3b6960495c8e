package permit

import (
	"crypto/rand"
	"strings"
)

// IncarnationBytes is the length of the part of a holder's owner that follows the last slash.
const IncarnationBytes = 16

const (
	// mark starts the incarnation of a holder whose gates need permits. Leaders of every later release
	// must recognize it.
	mark = "~"
	// digits are the characters of an incarnation's random part.
	digits = "abcdefghijklmnopqrstuvwxyz234567"
)

// NewIncarnation returns a random incarnation. The leader does not limit the grants of a marked
// one, so mark it only if every request of its holder reaches a client with permits.
func NewIncarnation(marked bool) string {
	text := strings.ToLower(rand.Text())
	if marked {
		text = mark + text
	}
	return text[:IncarnationBytes]
}

// Marked reports whether an owner ends with a slash and a marked incarnation.
func Marked(owner string) bool {
	start := len(owner) - IncarnationBytes
	return start > 0 && strings.HasPrefix(owner[start-1:], "/"+mark) && strings.Trim(owner[start+len(mark):], digits) == ""
}
