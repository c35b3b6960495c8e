package node

import (
	"cmp"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"example.com/tenure/auth"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/wire"
)

// httpHandler serves the HTTP API.
func (n *Node) httpHandler() http.Handler {
	cfg := httpapi.Config{Backend: backend{n}, Prune: n.Prune, InCluster: n.Ready, MaxLong: max(n.port.MaxHTTP()/2, 1)}
	if host, _, err := net.SplitHostPort(n.cfg.Advertise); err == nil {
		cfg.Hosts = []string{host}
	}
	if n.cfg.TLS != nil { // whoever asks for that name has checked that a node answers
		cfg.Hosts = append(cfg.Hosts, cmp.Or(n.cfg.TLS.NodeName, auth.DefaultNodeName))
	}
	cfg.Hosts = append(cfg.Hosts, n.cfg.HTTPHosts...)
	cfg.Caller, cfg.Audit, cfg.History = n.callerOf, n.journal.audit, n.journal.history
	cfg.RestoreWait, cfg.Debug = n.restoreWait, n.cfg.Debug
	cfg.Starvation = func() httpapi.Starvation {
		status := n.starvation.Status(n.machine.Expired())
		if n.raft.Participates() {
			status.SlowLeader = n.monitor.SlowLeader()
		}
		return status
	}
	cfg.Keeper = n.cfg.Keeper
	cfg.LogEnd = backend{n}.logEnd
	cfg.Hello = func() wire.Hello {
		if !n.raft.Participates() {
			return wire.Hello{}
		}
		return n.hello()
	}
	return httpapi.NewHandler(cfg)
}

// httpConn is where a request's context has its connection.
type httpConn struct{}

// callerOf combines the certificate and the token of an HTTP request. A browser sends
// the token as a password.
func (n *Node) callerOf(r *http.Request) auth.Caller {
	cert := auth.CallerOf(r.Context().Value(httpConn{}).(net.Conn))
	if n.cfg.TLS == nil || n.cfg.TLS.Tokens == nil {
		return cert
	}
	scheme, secret, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	if !strings.EqualFold(scheme, "Bearer") {
		_, secret, _ = r.BasicAuth()
	}
	switch token := n.cfg.TLS.Tokens.Caller(strings.TrimSpace(secret)); {
	case token.Name == "":
		return cert
	case cert.Name == "":
		token.Role = max(token.Role, cert.Role)
		return token
	default:
		return auth.Caller{Name: cert.Name + " with " + token.Name, Role: max(cert.Role, token.Role), Rules: slices.Concat(cert.Rules, token.Rules)}
	}
}

// restoreWait returns how long a restored cluster still refuses to grant keys.
func (n *Node) restoreWait() time.Duration {
	_, left, _ := n.machine.Marker()
	return left
}
