package settings

import (
	"strings"

	"example.com/tenure/node"
)

// OtherCase returns the ID of a peer that differs from id only in case, unless id itself is a
// peer. Otherwise it returns "".
func OtherCase(id string, peers []node.Peer) (other string) {
	for _, p := range peers {
		if p.ID == id {
			return ""
		}
		if strings.EqualFold(p.ID, id) {
			other = p.ID
		}
	}
	return other
}
