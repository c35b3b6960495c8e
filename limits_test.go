package tenure_test

import (
	"strings"
	"testing"

	"example.com/tenure"
)

// Keys are checked eight bytes at a time, so a byte's verdict must not depend on its place or its neighbors.
func TestEveryByteAtEveryPlaceOfAKey(t *testing.T) {
	for _, neighbor := range []string{" ", "a", "~"} {
		for place := range 19 {
			for value := range 256 {
				key := []byte(strings.Repeat(neighbor, 19))
				key[place] = byte(value)
				printable := value >= ' ' && value <= '~'
				if err := tenure.ValidateKey(string(key)); (err == nil) != printable {
					t.Fatalf("ValidateKey(%q) = %v", key, err)
				}
			}
		}
	}
}
