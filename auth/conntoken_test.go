package auth_test

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/auth"
)

type withoutCertificate struct{ auth.Credentials }

func (withoutCertificate) Certificate() (*tls.Certificate, error) { return &tls.Certificate{}, nil }

// tokenNode returns the settings of a node that knows one token with the role lease.
func tokenNode(i *issuer) (node *auth.TLS, token, path string) {
	token, line := auth.NewToken(auth.Lease, "cron")
	path = filepath.Join(i.dir, "tokens")
	save(i.t, path, []byte(line))
	tokens, err := auth.ReadTokens(path)
	if err != nil {
		i.t.Fatal(err)
	}
	return &auth.TLS{Credentials: i.issue(auth.DefaultNodeName), Tokens: tokens}, token, path
}

func TestConnectionToken(t *testing.T) {
	i := newIssuer(t)
	node, token, _ := tokenNode(i)
	reader := i.issue("read")
	anonymous := withoutCertificate{reader}
	for name, tc := range map[string]struct {
		node, client *auth.TLS
		want         auth.Role
	}{
		"known":               {node, &auth.TLS{Credentials: anonymous, Token: token}, auth.Lease},
		"unknown":             {node, &auth.TLS{Credentials: anonymous, Token: token + "x"}, auth.None},
		"with a certificate":  {node, &auth.TLS{Credentials: reader, Token: token}, auth.Read},
		"node without tokens": {&auth.TLS{Credentials: node.Credentials}, &auth.TLS{Credentials: anonymous, Token: token}, auth.None},
	} {
		t.Run(name, func(t *testing.T) {
			e := newEcho(t, tc.node)
			c, err := tc.client.Secure(plain{}).Dial(t.Context(), e.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			echoed := []byte("!")
			c.Write(echoed)
			if _, err := c.Read(echoed); err != nil || string(echoed) != "!" {
				t.Fatalf("the stream starts with %q, %v; want only the client's data", echoed, err)
			}
			if role := <-e.roles; role != tc.want {
				t.Errorf("role = %v, want %v", role, tc.want)
			}
		})
	}
	long := &auth.TLS{Credentials: anonymous, Token: strings.Repeat("secret", 200)}
	if err := long.Validate(); !errors.Is(err, tenure.ErrInvalid) || strings.Contains(err.Error(), "secret") {
		t.Errorf("Validate of a long token = %v", err)
	}
}

func TestRevokedTokenClosesConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, token, path := tokenNode(newIssuer(t))
		network := pipes(make(chan net.Conn))
		l, err := node.Secure(network).Listen("")
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		go func() {
			c, _ := l.Accept()
			io.Copy(c, c)
		}()
		c, err := call((&auth.TLS{Credentials: withoutCertificate{node.Credentials}, Token: token}).Secure(network), "")
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		time.Sleep(5 * time.Second)
		if err := ping(c); err != nil {
			t.Fatalf("with a valid token: %v", err)
		}
		save(t, path, nil)
		time.Sleep(5 * time.Second)
		if ping(c) == nil {
			t.Error("the connection outlived its token")
		}
	})
}
