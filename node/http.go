package node

import (
	"cmp"
	"context"
	"io"
	"net"
	"net/http"
	"strings"

	"example.com/tenure/auth"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/wire"
)

// httpHandler serves the HTTP API.
func (n *Node) httpHandler() http.Handler {
	cfg := httpapi.Config{Backend: backend{n}, MaxLong: max(n.port.MaxHTTP()/2, 1)}
	if host, _, err := net.SplitHostPort(n.cfg.Advertise); err == nil {
		cfg.Hosts = []string{host}
	}
	if n.cfg.TLS != nil { // whoever asks for that name has checked that a node answers
		cfg.Hosts = append(cfg.Hosts, cmp.Or(n.cfg.TLS.NodeName, auth.DefaultNodeName))
	}
	cfg.Role = n.roleOf
	cfg.Hello = func() wire.Hello {
		if !n.participates() {
			return wire.Hello{}
		}
		return n.hello()
	}
	return httpapi.NewHandler(cfg)
}

// httpConn is where a request's context has its connection.
type httpConn struct{}

// roleOf returns what the sender of an HTTP request may do, by his certificate
// or his token. The token may come as the password of a browser.
func (n *Node) roleOf(r *http.Request) auth.Role {
	role := r.Context().Value(httpConn{}).(auth.Peer).Role()
	if n.cfg.TLS == nil || n.cfg.TLS.Tokens == nil {
		return role
	}
	token, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
	if !ok {
		_, token, _ = r.BasicAuth()
	}
	return max(role, n.cfg.TLS.Tokens.Role(token))
}

// backend is a node as the HTTP API sees it.
type backend struct{ *Node }

func (b backend) Backup(ctx context.Context, w io.Writer) error {
	_, err := b.Node.Backup(ctx, w)
	return err
}
