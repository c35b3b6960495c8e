package auth_test

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"example.com/tenure/auth"
)

func save(t *testing.T, path string, content []byte) {
	t.Helper()
	if err := os.WriteFile(path, content, 0o600); err != nil {
		t.Fatal(err)
	}
}

// reissue replaces the certificate in file.crt with an edited one.
func (i *issuer) reissue(file string, edit func(*x509.Certificate)) {
	i.t.Helper()
	pair, _ := i.credentials(file).Certificate()
	ca, err := tls.X509KeyPair(i.ca.Cert, i.ca.Key)
	if err != nil {
		i.t.Fatal(err)
	}
	edit(pair.Leaf)
	der, err := x509.CreateCertificate(rand.Reader, pair.Leaf, ca.Leaf, pair.Leaf.PublicKey, ca.PrivateKey)
	if err != nil {
		i.t.Fatal(err)
	}
	save(i.t, filepath.Join(i.dir, file+".crt"), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
}

func TestUnusableNodeCertificate(t *testing.T) {
	for cause, edit := range map[string]func(*x509.Certificate){
		"usage clientAuth": func(c *x509.Certificate) { c.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth} },
		"usage serverAuth": func(c *x509.Certificate) { c.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth} },
		"name node.tenure": func(c *x509.Certificate) { c.DNSNames = []string{"n1"} },
		"expired":          func(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Minute) },
	} {
		i := newIssuer(t)
		files := i.issue("n1", auth.DefaultNodeName)
		var warning error
		files.Warn = func(err error) { warning = err }
		if err := (&auth.TLS{Credentials: files}).RequireNode(); err != nil {
			t.Fatal(err)
		}
		before, _ := files.Certificate()
		i.reissue("n1", edit)
		if after, _ := files.Certificate(); after != before || !strings.Contains(fmt.Sprint(warning), cause) {
			t.Errorf("%s: rotated: %v; warning: %v", cause, after != before, warning)
		}
		// A node with an expired certificate starts, and recovers when it is renewed.
		if err := (&auth.TLS{Credentials: i.credentials("n1")}).RequireNode(); strings.Contains(fmt.Sprint(err), cause) == (cause == "expired") {
			t.Errorf("%s: at startup: %v", cause, err)
		}
	}
}

func TestExpiresIncludesIssuers(t *testing.T) {
	i := newIssuer(t)
	files := i.issue("n1")
	i.reissue("n1", func(c *x509.Certificate) { c.NotAfter = time.Now().Add(2 * auth.AuthorityAge) })
	if left := time.Until(files.Expires()); left > auth.AuthorityAge || left < auth.AuthorityAge-time.Hour {
		t.Errorf("expires in %v, want the CA's %v", left, auth.AuthorityAge)
	}
}

func TestPEMFilesAsSaved(t *testing.T) {
	i := newIssuer(t)
	i.write("c", "spiffe://corp/ledger")
	base := filepath.Join(i.dir, "c")
	for _, suffix := range []string{".crt", ".key", ".ca"} {
		text, _ := os.ReadFile(base + suffix)
		save(t, base+suffix, append([]byte("\ufeff"), text...))
	}
	if pair, _ := i.credentials("c").Certificate(); len(pair.Leaf.URIs) != 1 {
		t.Errorf("URI names: %v", pair.Leaf.URIs)
	}
	save(t, base+".key", pem.EncodeToMemory(&pem.Block{Type: "ENCRYPTED PRIVATE KEY", Bytes: []byte("x")}))
	if _, err := auth.Files(base+".crt", base+".key", base+".ca"); !strings.Contains(fmt.Sprint(err), "passphrase") {
		t.Errorf("encrypted key: %v", err)
	}
}
