package freeport

import (
	"context"
	"net"
	"os"
	"os/exec"
	"sync"
	"testing"
)

// A child process holds a copy of each of its parent's sockets from fork until exec.
// A socket that Take opened to test an address must not keep that address busy.
func TestAddressIsFreeWhileProcessesStart(t *testing.T) {
	starting, stop := context.WithCancel(t.Context())
	var starters sync.WaitGroup
	defer starters.Wait()
	defer stop()
	for range 4 {
		starters.Go(func() {
			for starting.Err() == nil {
				if err := exec.Command(os.Args[0], "-test.list=^$").Run(); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	for range 1000 {
		addrs, release, err := Take(1)
		if err != nil {
			t.Fatal(err)
		}
		l, err := net.Listen("tcp", addrs[0])
		release()
		if err != nil {
			t.Fatal(err)
		}
		l.Close()
	}
}
