package auth

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"net"
	"net/url"
	"time"

	"example.com/tenure/internal/input"
)

// An Issued is a certificate and its key, both in PEM.
type Issued struct{ Cert, Key []byte }

// Validity periods of issued certificates.
const (
	AuthorityAge   = 10 * 365 * 24 * time.Hour
	CertificateAge = 365 * 24 * time.Hour
)

// backdated is how far clocks may differ when a certificate is used at once.
const backdated = time.Hour

// NewAuthority creates a self-signed CA. Protect its key, which can issue node certificates.
func NewAuthority(name string) (Issued, error) {
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, IsCA: true, BasicConstraintsValid: true, MaxPathLenZero: true,
		KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageDigitalSignature,
	}
	return issue(template, AuthorityAge, nil, nil)
}

// Issue creates a certificate with these names, signed by the CA. Include the node name
// for a node, or a name that has a role for a client. A name that is an IP address is
// also added as an IP address, and a name with "://" becomes a URI.
func (authority Issued) Issue(names ...string) (Issued, error) {
	if len(names) == 0 {
		return Issued{}, errors.New("a certificate needs a name")
	}
	ca, err := input.KeyPair(authority.Cert, authority.Key)
	if err != nil {
		return Issued{}, fmt.Errorf("invalid CA: %w", err)
	}
	if !ca.Leaf.IsCA {
		return Issued{}, errors.New("invalid CA: not a CA certificate")
	}
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: names[0]}, KeyUsage: x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	for _, name := range names {
		if uri, err := url.Parse(name); err == nil && uri.Host != "" && uri.Scheme != "" && uri.String() == name {
			template.URIs = append(template.URIs, uri)
			continue
		}
		template.DNSNames = append(template.DNSNames, name)
		if ip := net.ParseIP(name); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		}
	}
	return issue(template, CertificateAge, ca.Leaf, ca.PrivateKey)
}

// issue signs the template for a new key: by itself if there is no parent.
func issue(template *x509.Certificate, age time.Duration, parent *x509.Certificate, by any) (Issued, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return Issued{}, err
	}
	if template.SerialNumber, err = rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 127)); err != nil {
		return Issued{}, err
	}
	template.NotBefore, template.NotAfter = time.Now().Add(-backdated), time.Now().Add(age)
	if parent == nil {
		parent, by = template, key
	} else if template.NotAfter.After(parent.NotAfter) {
		template.NotAfter = parent.NotAfter
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent, key.Public(), by)
	if err != nil {
		return Issued{}, err
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return Issued{}, err
	}
	return Issued{
		Cert: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
		Key:  pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private}),
	}, nil
}

// NewToken returns a new token, and the line that assigns its role in a [Tokens] file.
func NewToken(role Role, name string) (token, line string) {
	return NewTokenFor(name, Rule{Role: role})
}

// NewTokenFor is [NewToken] for rights by prefix. It returns one line per rule.
func NewTokenFor(name string, rules ...Rule) (token, lines string) {
	token = rand.Text()
	for _, rule := range rules {
		lines += fmt.Sprintf("%s %s %x\n", rule, name, sha256.Sum256([]byte(token)))
	}
	return token, lines
}
