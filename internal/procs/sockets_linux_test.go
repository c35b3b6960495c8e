package procs

import (
	"net"
	"os"
	"testing"
)

func TestFindSocket(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	conn, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	local, remote := conn.LocalAddr().(*net.TCPAddr).AddrPort(), conn.RemoteAddr().(*net.TCPAddr).AddrPort()
	self := IDs{os.Getpid()}
	found := FindSocket(local, remote)
	if !self.Sockets()[found] || (IDs{os.Getppid()}).Sockets()[found] {
		t.Errorf("the socket %q must belong to this process only", found)
	}
	inTable := searchTable(local, remote)
	if inTable != found {
		t.Errorf("the table has the socket %q, want %q", inTable, found)
	}
}
