//go:build !unix

package wire

import (
	"errors"
	"net"
	"net/netip"
	"time"
)

// CanPoll reports whether [DialPolled] works on this system.
const CanPoll = false

// DialPolled is not supported on this system.
func DialPolled(netip.AddrPort, time.Time, func() error) (net.Conn, error) {
	return nil, errors.ErrUnsupported
}
