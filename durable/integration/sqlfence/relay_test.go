package sqlfence_test

import (
	"bytes"
	"net"
	"regexp"
	"sync/atomic"
)

// relay leads the site's later pools through a proxy. The function onRequest may change a request.
// If it returns a function, that runs before the response is forwarded, and reports whether to
// forward it or to close the connection.
func (s *site) relay(onRequest func(request []byte) func() bool) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(s, err)
	s.Cleanup(func() { listener.Close() })
	upstream := s.addr
	s.addr = listener.Addr().String()
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			server, err := net.Dial("tcp", upstream)
			if err != nil {
				client.Close()
				continue
			}
			var onResponse atomic.Pointer[func() bool]
			go forward(client, server, func(request []byte) bool {
				if f := onRequest(request); f != nil {
					onResponse.Store(&f)
				}
				return s.server != "pgbouncer" || !bytes.HasPrefix(request, []byte(cancelRequest))
			})
			go forward(server, client, func([]byte) bool {
				f := onResponse.Swap(nil)
				return f == nil || (*f)()
			})
		}
	}()
}

// cancelRequest starts PostgreSQL's request to cancel a statement. A relay keeps it from PgBouncer,
// whose version 1.18 can crash on it (github.com/pgbouncer/pgbouncer/issues/822).
const cancelRequest = "\x00\x00\x00\x10\x04\xd2\x16\x2e"

func forward(from, to net.Conn, pass func([]byte) bool) {
	defer to.Close()
	buffer := make([]byte, 64<<10)
	for {
		n, err := from.Read(buffer)
		if err != nil || !pass(buffer[:n]) {
			return
		}
		if _, err := to.Write(buffer[:n]); err != nil {
			return
		}
	}
}

var commitRequest = regexp.MustCompile(`(?i)[\x00-\x1f]commit\x00?$`)

// interceptCommits returns a function that sets what happens to the next commit's response.
func (s *site) interceptCommits() (onNext func(func() bool)) {
	var next atomic.Pointer[func() bool]
	s.relay(func(request []byte) func() bool {
		if !commitRequest.Match(request) {
			return nil
		}
		if f := next.Swap(nil); f != nil {
			return *f
		}
		return nil
	})
	return func(f func() bool) { next.Store(&f) }
}

func loseResponse() bool { return false }

// removeRowLock turns the check of the seal into a plain read.
func (s *site) removeRowLock() {
	clause := []byte(s.either("FOR SHARE", "LOCK IN SHARE MODE"))
	s.relay(func(request []byte) func() bool {
		copy(request, bytes.ReplaceAll(request, clause, bytes.Repeat([]byte(" "), len(clause))))
		return nil
	})
}
