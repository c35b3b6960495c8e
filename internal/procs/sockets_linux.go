package procs

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// The columns of /proc/net/tcp, and two values of its state.
const (
	localColumn, remoteColumn, stateColumn, inodeColumn = 1, 2, 3, 9

	established, listening = "01", "0A"
)

// Sockets returns the sockets that the processes have open.
func (ids IDs) Sockets() map[Socket]bool {
	open := make(map[Socket]bool)
	for _, pid := range ids {
		dir := fmt.Sprintf("/proc/%d/fd/", pid)
		entries, _ := os.ReadDir(dir) // the process may have exited
		for _, entry := range entries {
			name, _ := os.Readlink(dir + entry.Name()) // it may have been closed
			if inode, ok := strings.CutPrefix(name, "socket:"); ok {
				open[Socket(strings.Trim(inode, "[]"))] = true
			}
		}
	}
	return open
}

// Ports returns the local port of each listening TCP socket in this network namespace, and the
// remote port of each connected one.
func Ports() (listens, connects map[Socket]string) {
	listens, connects = make(map[Socket]string), make(map[Socket]string)
	for _, row := range tcpRows() {
		switch s := Socket(row[inodeColumn]); row[stateColumn] {
		case listening:
			listens[s] = portOf(row[localColumn])
		case established:
			connects[s] = portOf(row[remoteColumn])
		}
	}
	return listens, connects
}

// FindSocket returns the TCP socket that is connected from local to remote. No process has the
// result open if there is no such socket in this network namespace.
func FindSocket(local, remote netip.AddrPort) Socket {
	if s, ok := askKernel(local, remote); ok {
		return s
	}
	return searchTable(local, remote)
}

// searchTable takes milliseconds, but also works on kernels without sock_diag.
func searchTable(local, remote netip.AddrPort) Socket {
	ports := [2]string{strconv.Itoa(int(local.Port())), strconv.Itoa(int(remote.Port()))}
	for range 3 { // a read can skip rows while other sockets close
		if s, ok := socketsByPorts()[ports]; ok {
			return s
		}
	}
	return ""
}

// socketsByPorts returns the TCP sockets by their local and remote ports.
var socketsByPorts = Share(func() map[[2]string]Socket {
	sockets := make(map[[2]string]Socket)
	for _, row := range tcpRows() {
		sockets[[2]string{portOf(row[localColumn]), portOf(row[remoteColumn])}] = Socket(row[inodeColumn])
	}
	return sockets
})

func tcpRows() (rows [][]string) {
	for _, table := range []string{"/proc/net/tcp", "/proc/net/tcp6"} {
		text, _ := os.ReadFile(table) // IPv6 may be off
		for line := range strings.Lines(string(text)) {
			if row := strings.Fields(line); len(row) > inodeColumn {
				rows = append(rows, row)
			}
		}
	}
	return rows
}

// A diagRequest is a netlink message with a struct inet_diag_req_v2. See sock_diag(7).
type diagRequest struct {
	unix.NlMsghdr
	Family, Protocol      uint8
	_                     [6]byte // extensions and states, which a lookup does not need
	LocalPort, RemotePort [2]byte
	Local, Remote         [16]byte
	_                     uint32 // any interface
	Cookie                int64
}

// A diagResponse is a netlink message with a struct inet_diag_msg.
type diagResponse struct {
	unix.NlMsghdr
	_     [68]byte
	Inode uint32
}

// askKernel looks up one socket with sock_diag, which needs no privileges.
func askKernel(local, remote netip.AddrPort) (s Socket, ok bool) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return "", false
	}
	defer unix.Close(fd)
	const anyCookie = -1
	req := diagRequest{Family: unix.AF_INET6, Protocol: unix.IPPROTO_TCP, Cookie: anyCookie}
	req.NlMsghdr = unix.NlMsghdr{Len: uint32(binary.Size(req)), Type: unix.SOCK_DIAG_BY_FAMILY, Flags: unix.NLM_F_REQUEST}
	if local.Addr().Is4() {
		req.Family = unix.AF_INET
	}
	binary.BigEndian.PutUint16(req.LocalPort[:], local.Port())
	binary.BigEndian.PutUint16(req.RemotePort[:], remote.Port())
	copy(req.Local[:], local.Addr().AsSlice())
	copy(req.Remote[:], remote.Addr().AsSlice())
	message, _ := binary.Append(nil, binary.NativeEndian, req) // its size is fixed
	if _, err := unix.Write(fd, message); err != nil {
		return "", false
	}
	var res diagResponse
	message = make([]byte, binary.Size(res))
	_, _, err = unix.Recvfrom(fd, message, unix.MSG_DONTWAIT) // the kernel responds during the write
	if err == nil {
		_, err = binary.Decode(message, binary.NativeEndian, &res)
	}
	return Socket(strconv.FormatUint(uint64(res.Inode), 10)), err == nil && res.Type == unix.SOCK_DIAG_BY_FAMILY
}
