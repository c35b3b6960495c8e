package wire

import (
	"net"
	"os"
	"syscall"
	"testing"
)

func TestIsRefused(t *testing.T) {
	for errno, want := range map[syscall.Errno]bool{syscall.ECONNREFUSED: true, 10061: true, syscall.ETIMEDOUT: false, 10060: false} {
		if err := (&net.OpError{Op: "dial", Err: os.NewSyscallError("connect", errno)}); IsRefused(err) != want {
			t.Errorf("IsRefused(%v) = %v", err, !want)
		}
	}
}
