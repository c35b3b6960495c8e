package settings

import (
	"testing"

	"example.com/tenure/node"
)

func TestOtherCase(t *testing.T) {
	peers := []node.Peer{{ID: "R1"}, {ID: "R2"}, {ID: "r2"}}
	for id, want := range map[string]string{"r1": "R1", "R1": "", "r2": "", "r3": ""} {
		if got := OtherCase(id, peers); got != want {
			t.Errorf("%s: got %q, want %q", id, got, want)
		}
	}
}
