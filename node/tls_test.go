package node_test

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/auth"
	"example.com/tenure/client"
	"example.com/tenure/holder"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/node"
)

// An authority signs for a test's cluster.
type authority struct {
	t      *testing.T
	issued auth.Issued
}

func newAuthority(t *testing.T) authority {
	t.Helper()
	issued, err := auth.NewAuthority("test")
	if err != nil {
		t.Fatal(err)
	}
	return authority{t, issued}
}

func (a authority) credentials(names ...string) *auth.FileSet {
	a.t.Helper()
	dir := a.t.TempDir()
	a.write(dir, names...)
	a.believe(dir, a)
	return filesIn(a.t, dir)
}

// write writes a certificate for these names into a folder.
func (a authority) write(dir string, names ...string) {
	a.t.Helper()
	issued, err := a.issued.Issue(names...)
	if err != nil {
		a.t.Fatal(err)
	}
	for file, text := range map[string][]byte{"crt": issued.Cert, "key": issued.Key} {
		if err := os.WriteFile(filepath.Join(dir, file), text, 0o600); err != nil {
			a.t.Fatal(err)
		}
	}
}

// believe writes whom the credentials in a folder believe.
func (a authority) believe(dir string, authorities ...authority) {
	a.t.Helper()
	var text []byte
	for _, one := range authorities {
		text = append(text, one.issued.Cert...)
	}
	if err := os.WriteFile(filepath.Join(dir, "ca"), text, 0o600); err != nil {
		a.t.Fatal(err)
	}
}

func filesIn(t *testing.T, dir string) *auth.FileSet {
	t.Helper()
	set, err := auth.Files(filepath.Join(dir, "crt"), filepath.Join(dir, "key"), filepath.Join(dir, "ca"))
	if err != nil {
		t.Fatal(err)
	}
	return set
}

// newSecureCluster is newCluster with TLS, and a token that may read.
func newSecureCluster(t *testing.T) (c *cluster, a authority, token string) {
	a = newAuthority(t)
	token, line := auth.NewToken(auth.Read, "test")
	file := filepath.Join(t.TempDir(), "tokens")
	if err := os.WriteFile(file, []byte(line), 0o600); err != nil {
		t.Fatal(err)
	}
	tokens, err := auth.ReadTokens(file)
	if err != nil {
		t.Fatal(err)
	}
	credentials := a.credentials(auth.DefaultNodeName)
	return newClusterWith(t, 3, func(cfg *node.Config) { cfg.TLS = &auth.TLS{Credentials: credentials, Tokens: tokens} }), a, token
}

// Every operation of the framed protocol that a client has is refused to those
// whose role is too small, and only to them.
func TestRolesOfClients(t *testing.T) {
	if testing.Short() {
		t.Skip("waits in real time")
	}
	t.Parallel()
	c, a, _ := newSecureCluster(t)
	operations := []struct {
		name string
		need auth.Role
		do   func(ctx context.Context, s *client.Client) error
	}{
		{"get", auth.Read, func(ctx context.Context, s *client.Client) error { _, err := s.Get(ctx, "k"); return err }},
		{"acquire", auth.Lease, func(ctx context.Context, s *client.Client) error {
			_, err := acquire(ctx, s, "k", "o", "1", time.Second, 0)
			return err
		}},
	}
	for _, role := range []string{"stranger", "read", "lease", "admin"} {
		has, _ := auth.ParseRole(role)
		client, err := client.Dial(client.Config{Addrs: []string{c.peers[0].Addr}, TLS: &auth.TLS{Credentials: a.credentials(role)}})
		if err != nil {
			t.Fatal(err)
		}
		for _, o := range operations {
			timeout := 20 * time.Second
			if has == auth.None {
				timeout = time.Second // no connection comes about, and the client goes on trying
			}
			ctx, cancel := context.WithTimeout(context.Background(), timeout)
			err := o.do(ctx, client)
			cancel()
			if allowed := has >= o.need; allowed != (err == nil) || !allowed && has > auth.None && !strings.Contains(err.Error(), "role") {
				t.Errorf("%s as %s: %v", o.name, role, err)
			}
		}
		client.Close()
	}
}

// Every endpoint there is, with every role and with none.
func TestRolesOfEndpoints(t *testing.T) {
	t.Parallel()
	c, a, token := newSecureCluster(t)
	leader := c.leader()
	endpoints := []struct {
		method, path, body string
		need               auth.Role
	}{
		{"GET", "/healthz", "", auth.None},
		{"GET", "/readyz", "", auth.None},
		{"GET", "/", "", auth.Read},
		{"GET", "/metrics", "", auth.Read},
		{"GET", "/v1/status", "", auth.Read},
		{"GET", "/v1/members", "", auth.Read},
		{"GET", "/v1/leases", "", auth.Read},
		{"GET", "/v1/leases/k", "", auth.Read},
		{"GET", "/v1/watch", "", auth.Read},
		{"POST", "/v1/acquire", "{}", auth.Lease},
		{"POST", "/v1/renew", "{}", auth.Lease},
		{"POST", "/v1/release", "{}", auth.Lease},
		{"POST", "/v1/forget", "{}", auth.Lease},
		{"POST", "/v1/members", "{}", auth.Admin},
		{"DELETE", "/v1/members/n9", "", auth.Admin},
		{"POST", "/v1/transfer", `{"id":"n9"}`, auth.Admin},
		{"POST", "/v1/cluster", `{"stores_known":true}`, auth.Admin},
		{"GET", "/v1/lease?key=k", "", auth.Read},
		{"GET", "/v1/history?key=k", "", auth.Read},
		{"POST", "/v1/prune", "{}", auth.Admin},
		{"POST", "/v1/init", "{}", auth.Admin},
		{"POST", "/v1/recover", "{}", auth.Admin},
		{"GET", "/v1/backup", "", auth.Admin},
	}
	callers := map[string]auth.Role{"": auth.None, "stranger": auth.None, "read": auth.Read, "lease": auth.Lease, "admin": auth.Admin, auth.DefaultNodeName: auth.Node, "token": auth.Read}
	for name, has := range callers {
		config := &tls.Config{InsecureSkipVerify: true} // who the node is, is TestStrangers' in package auth
		if name != "" && name != "token" {
			pair, err := a.credentials(name).Certificate()
			if err != nil {
				t.Fatal(err)
			}
			config.Certificates = []tls.Certificate{*pair}
		}
		client := &http.Client{Transport: &http.Transport{TLSClientConfig: config}}
		for _, e := range endpoints {
			ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
			r, err := http.NewRequestWithContext(ctx, e.method, "https://"+leader.Addr()+e.path, strings.NewReader(e.body))
			if err != nil {
				t.Fatal(err)
			}
			r.Host = auth.DefaultNodeName // as who checks that name writes it
			if name == "token" {
				r.Header.Set("Authorization", "bearer "+token)
			}
			answer, err := client.Do(r)
			if err != nil {
				t.Errorf("%s %s as %q: %v", e.method, e.path, name, err)
				cancel()
				continue
			}
			refused := answer.StatusCode == http.StatusForbidden || answer.StatusCode == http.StatusUnauthorized
			if refused != (has < e.need) {
				text, _ := io.ReadAll(answer.Body)
				t.Errorf("%s %s as %q: %s %s", e.method, e.path, name, answer.Status, text)
			}
			cancel()
			answer.Body.Close()
		}
		client.CloseIdleConnections()
	}
}

// Whoever has no certificate of this cluster's authority is no node of it, also
// if all else is right.
func TestStrangerJoinsNothing(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, a, _ := newSecureCluster(t)
		downgraded := &changingCredentials{FileSet: a.credentials("admin")}
		downgraded.first.Store(a.credentials(auth.DefaultNodeName))
		for name, credentials := range map[string]auth.Credentials{"another authority": newAuthority(t).credentials(auth.DefaultNodeName), "a client": downgraded} {
			joiner := openNode(t, node.Config{Network: loopback(t), ID: "n9", Listen: freeport.For(t), Dir: t.TempDir(), Join: c.peers[0].Addr, TLS: &auth.TLS{Credentials: credentials}})
			ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
			err := joiner.WaitReady(ctx)
			cancel()
			if !errors.Is(err, tenure.ErrUnavailable) {
				t.Errorf("with the certificate of %s: %v, want unavailable", name, err)
			}
			joiner.Close()
		}
		if n := len(c.leader().Status().Members); n != 3 {
			t.Errorf("%d members, want 3", n)
		}
	})
}

// changingCredentials return another certificate once, for the check at startup, so
// that the cluster has to reject the later one.
type changingCredentials struct {
	*auth.FileSet
	first atomic.Pointer[auth.FileSet]
}

func (c *changingCredentials) Certificate() (*tls.Certificate, error) {
	return cmp.Or(c.first.Swap(nil), c.FileSet).Certificate()
}

// All nodes were stopped for longer than their certificates counted. New files are all
// that it takes, and no restart.
func TestCertificatesThatEnded(t *testing.T) {
	if testing.Short() {
		t.Skip("waits in real time")
	}
	t.Parallel()
	a, dir := newAuthority(t), t.TempDir()
	a.write(dir, auth.DefaultNodeName)
	a.believe(dir, a)
	c := newClusterWith(t, 3, func(cfg *node.Config) { cfg.TLS = &auth.TLS{Credentials: filesIn(t, dir)} })
	c.close()
	a.writeEnded(dir, auth.DefaultNodeName)
	for _, p := range c.peers {
		c.open(p.ID)
	}
	client, err := client.Dial(client.Config{Addrs: []string{c.peers[0].Addr}, TLS: &auth.TLS{Credentials: filesIn(t, dir)}})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	for ctx := within(t, 20*time.Second); ; {
		short, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
		_, err := acquire(short, client, "k", "o", "1", time.Minute, 0)
		cancel()
		if err != nil && strings.Contains(err.Error(), "expired") {
			break
		}
		if err == nil || ctx.Err() != nil {
			t.Fatalf("an acquire with certificates that have ended: %v", err)
		}
	}
	a.write(dir, auth.DefaultNodeName)
	c.ready()
}

// writeEnded is write with a certificate that has ended.
func (a authority) writeEnded(dir, name string) {
	a.t.Helper()
	a.write(dir, name)
	ca, err := tls.X509KeyPair(a.issued.Cert, a.issued.Key)
	if err != nil {
		a.t.Fatal(err)
	}
	pair, err := tls.LoadX509KeyPair(filepath.Join(dir, "crt"), filepath.Join(dir, "key"))
	if err != nil {
		a.t.Fatal(err)
	}
	pair.Leaf.NotAfter = time.Now().Add(-time.Second)
	der, err := x509.CreateCertificate(rand.Reader, pair.Leaf, ca.Leaf, pair.Leaf.PublicKey, ca.PrivateKey)
	if err != nil {
		a.t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "crt"), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o600); err != nil {
		a.t.Fatal(err)
	}
}

// The authority and all certificates are exchanged while a holder keeps 2,000
// leases, and it loses none.
func TestRotationLosesNoLease(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("waits in real time")
	}
	old, fresh := newAuthority(t), newAuthority(t)
	nodes, clients := t.TempDir(), t.TempDir()
	everywhere := func(do func(dir, name string)) {
		do(nodes, auth.DefaultNodeName)
		do(clients, "lease")
	}
	everywhere(func(dir, name string) { old.write(dir, name); old.believe(dir, old) })
	c := newClusterWith(t, 3, func(cfg *node.Config) { cfg.TLS = &auth.TLS{Credentials: filesIn(t, nodes)} })
	store, err := client.Dial(client.Config{Addrs: []string{c.peers[0].Addr, c.peers[1].Addr}, TLS: &auth.TLS{Credentials: filesIn(t, clients)}})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	h, err := holder.New(holder.Config{Store: store, Replica: "r", TTL: 30 * time.Second})
	if err != nil {
		t.Fatal(err)
	}
	ctx := within(t, time.Minute)
	defer h.Close(ctx)
	keys := make([]string, 2000)
	for i := range keys {
		keys[i] = fmt.Sprint("tenant-", i)
	}
	for _, acquired := range h.AcquireMany(ctx, keys) {
		if acquired.Err != nil {
			t.Fatal(acquired.Err)
		}
	}

	renewed := func(step string) { // everybody still comes in, also on new connections
		t.Helper()
		client, err := client.Dial(client.Config{Addrs: []string{c.peers[2].Addr}, TLS: &auth.TLS{Credentials: filesIn(t, clients)}})
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		if _, err := client.Get(ctx, keys[0]); err != nil {
			t.Fatalf("%s: %v", step, err)
		}
	}
	everywhere(func(dir, _ string) { old.believe(dir, old, fresh) })
	renewed("with both authorities")
	everywhere(func(dir, name string) { fresh.write(dir, name) })
	renewed("with new certificates")
	everywhere(func(dir, _ string) { fresh.believe(dir, fresh) })
	renewed("without the old authority")
	for _, l := range h.Leases() {
		if err := l.AssertHeld(); err != nil {
			t.Fatal(err)
		}
	}
	if n := len(h.Leases()); n != len(keys) {
		t.Errorf("%d leases of %d are left", n, len(keys))
	}
	// The holder's own connection was made under the old authority, and is made
	// anew: its release arrives.
	if err := h.Close(ctx); err != nil {
		t.Error(err)
	}
	if view, err := c.leader().Get(ctx, keys[0]); err != nil || view.Record.Held {
		t.Errorf("after the release: %+v, %v", view, err)
	}
}
