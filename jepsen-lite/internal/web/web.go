// Package web holds what the arenas share to inject faults into HTTP forwarding
// between replicas.
package web

import (
	"fmt"
	"net"
	"net/http"

	"example.com/tenure/jepsen-lite/history"
)

// Host names the HTTP port of the replica on a host. The port is a host of its
// own, so that it can fail while the replica still reaches the cluster.
func Host(host string) string { return host + "-http" }

// Addr returns the address that the replica on a host advertises.
func Addr(host string) string { return Host(host) + ":8080" }

// Serve serves HTTP until stop, which closes the listener and all connections.
func Serve(l net.Listener, h http.Handler) (stop func()) {
	server, done := &http.Server{Handler: h}, make(chan struct{})
	go func() {
		defer close(done)
		_ = server.Serve(l) // fails at stop, or when the simulated process dies
	}()
	return func() {
		_ = server.Close()
		<-done
	}
}

// Stranger is an unrelated service at a dead replica's address. It responds to
// everything with 200, and records each request for a tenant as a breach.
func Stranger(host string, record func(history.Event)) http.Handler {
	return http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost || r.Method == http.MethodDelete {
			record(history.Event{
				Kind: history.Breach, Node: host,
				Msg: fmt.Sprintf("is dead, and %s %s was forwarded to an unrelated server at its address", r.Method, r.URL.Path),
			})
		}
	})
}
