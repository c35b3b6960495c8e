package auth

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"
)

// RequireNode returns an error if other nodes would reject the certificate: it must
// have the node name and be valid for both server and client authentication. After
// a successful call, a [FileSet] also rejects such a certificate on rotation and
// keeps the previous one. node.Open calls it.
func (t *TLS) RequireNode() error {
	pair, err := t.Credentials.Certificate()
	if err != nil {
		return err
	}
	roots, err := t.Credentials.Roots()
	if err != nil {
		return err
	}
	if err := checkNode(pair, roots, t.nodeName()); err != nil {
		return err
	}
	if files, ok := t.Credentials.(*FileSet); ok {
		files.mu.Lock()
		defer files.mu.Unlock()
		files.nodeName = t.nodeName()
	}
	return nil
}

func checkNode(pair *tls.Certificate, roots *x509.CertPool, name string) error {
	chain := chainOf(pair.Certificate)
	if len(chain) == 0 {
		return errors.New("the node has no certificate")
	}
	if names := namesOf(chain[0]); !slices.Contains(names, name) {
		return fmt.Errorf("the node certificate lacks the subject alternative name %s (it has %q): reissue it with that name", name, names)
	}
	for _, use := range []struct {
		name  string
		usage x509.ExtKeyUsage
	}{{"serverAuth", x509.ExtKeyUsageServerAuth}, {"clientAuth", x509.ExtKeyUsageClientAuth}} {
		var invalid x509.CertificateInvalidError
		if err := verify(chain, roots, time.Now(), use.usage); errors.As(err, &invalid) && invalid.Reason == x509.IncompatibleUsage {
			return fmt.Errorf("the node certificate or its CA lacks the extended key usage %s: reissue it with serverAuth and clientAuth", use.name)
		}
	}
	return nil
}
