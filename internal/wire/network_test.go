package wire

import (
	"context"
	"errors"
	"net"
	"os"
	"strings"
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

func TestDisplacedMemberIsNotLookedUp(t *testing.T) {
	resolver := net.DefaultResolver
	defer func() { net.DefaultResolver = resolver }()
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		t.Error("a name server was asked")
		return nil, errors.New("no name server")
	}}
	_, err := TCP().Dial(t.Context(), "n2"+Nowhere)
	if err == nil || !strings.Contains(err.Error(), "another node has taken the address of n2") {
		t.Errorf("got %v", err)
	}
}
