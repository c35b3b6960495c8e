//go:build !linux

package lastwill

import "example.com/tenure/auth"

// Main does nothing on this system. Leases expire after their TTL.
func Main(...*auth.TLS) {}
