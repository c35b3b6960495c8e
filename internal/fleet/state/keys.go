package state

import (
	"example.com/tenure"
	"example.com/tenure/internal/fleet/keys"
)

// Keys formats the keys of a fleet.
type Keys = keys.Fleet

// A Member is a running replica of a fleet.
type Member = keys.Member

// longestTenant is the most bytes that a tenant's name may have: there is room for
// it in every key that says something of it.
const longestTenant = 256

// IsTenant reports whether a tenant can have the name.
func IsTenant(name string) bool {
	return name != "" && len(name) <= longestTenant && tenure.ValidateKey(name) == nil
}
