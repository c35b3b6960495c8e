package fleet_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"example.com/tenure/client"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
)

// talk serves a hijacked connection until the request's context is cancelled.
func talk(w http.ResponseWriter, r *http.Request, at string) error {
	conn, rw, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return err
	}
	defer conn.Close()
	fmt.Fprint(rw, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: talk\r\n\r\n")
	rw.Flush()
	go func() {
		for line, err := rw.ReadString('\n'); err == nil; line, err = rw.ReadString('\n') {
			fmt.Fprintf(rw, "%s says %s", at, line)
			rw.Flush()
		}
	}()
	<-r.Context().Done()
	return nil
}

// dialTalk asks a server for such a connection, and says hello.
func dialTalk(addr string) (answer string, r *bufio.Reader, err error) {
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		return "", nil, err
	}
	if err := conn.SetDeadline(time.Now().Add(time.Minute)); err != nil {
		return "", nil, err
	}
	fmt.Fprint(conn, "GET /a HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: talk\r\n\r\n")
	r = bufio.NewReader(conn)
	response, err := http.ReadResponse(r, nil)
	if err != nil {
		return "", nil, err
	}
	if response.StatusCode != http.StatusSwitchingProtocols {
		return "", nil, errors.New(response.Status)
	}
	fmt.Fprint(conn, "hello\n")
	answer, err = r.ReadString('\n')
	return answer, r, err
}

// Goal: web sockets reach the tenant's owner wherever they come in, and end when the tenant
// has to move and has waited for them.
func TestWebSockets(t *testing.T) {
	t.Parallel()
	addrs, _ := startNodes(t)
	const patience = 2 * time.Second
	var all []*fleet.Fleet[string]
	var servers []string
	for i := range 2 {
		c, err := client.Dial(client.Config{Addrs: addrs})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		mux := http.NewServeMux()
		server := httptest.NewServer(mux)
		t.Cleanup(server.Close)
		name, addr := fmt.Sprint("r", i), server.Listener.Addr().String()
		f, err := fleet.Join(t.Context(), fleet.Config[string]{
			Name: "f", Cluster: c, Replica: name, Addr: addr, Tenants: fleet.Fixed("a"), Patience: patience,
			Open: func(context.Context, string, *holder.Lease) (string, error) { return name, nil },
		})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { f.Close() })
		mux.Handle("/{tenant}", f.Handle(fleet.PathValue("tenant"), talk))
		all, servers = append(all, f), append(servers, addr)
	}
	await(t, func() error {
		for _, f := range all {
			if _, ok := f.Owner("a"); !ok {
				return fmt.Errorf("%+v", f.Status())
			}
		}
		return nil
	})
	o, _ := all[0].Owner("a")
	var sockets []*bufio.Reader
	for _, addr := range servers {
		answer, r, err := dialTalk(addr)
		if err != nil || answer != o.Replica+" says hello\n" {
			t.Fatalf("%s, which serves the tenant, is asked by %s: %q, %v", o.Replica, addr, answer, err)
		}
		sockets = append(sockets, r)
	}
	owner, start := all[0], time.Now()
	if o.Replica != "r0" {
		owner = all[1]
	}
	if err := owner.Drain(t.Context()); err != nil {
		t.Error(err)
	}
	if took := time.Since(start); took < patience/2 {
		t.Errorf("the sockets had only %v to end", took)
	}
	for _, r := range sockets {
		if _, err := r.ReadByte(); !errors.Is(err, io.EOF) {
			t.Errorf("a socket of a tenant that has moved ends with %v", err)
		}
	}
}
