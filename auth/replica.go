package auth

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"strings"
	"time"
)

// ReplicaConfig returns the TLS configuration for both ends of a connection
// between replicas of a fleet. Each end presents the certificate that it uses
// with the cluster, and requires at least the [Lease] role of the other end.
// Credentials are read at every handshake.
func (t *TLS) ReplicaConfig() *tls.Config {
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		SessionTicketsDisabled: true,
		ClientAuth:             tls.RequireAnyClientCert,
		GetCertificate:         func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return t.Credentials.Certificate() },
		GetClientCertificate:   func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return t.Credentials.Certificate() },
		InsecureSkipVerify:     true, // VerifyConnection checks the chain, and the role instead of a host name
		VerifyConnection:       t.verifyReplica,
	}
}

// ValidateReplica is [TLS.Validate] for a replica of a fleet. It also returns an
// error if peers with the same settings would reject the role of its certificate.
func (t *TLS) ValidateReplica() error {
	if t == nil {
		return nil
	}
	if err := t.Validate(); err != nil {
		return err
	}
	own, err := t.Credentials.Certificate()
	if err != nil {
		return err
	}
	if own == nil || len(own.Certificate) == 0 {
		return errors.New("the credentials contain no certificate")
	}
	leaf, err := x509.ParseCertificate(own.Certificate[0])
	if err != nil {
		return err
	}
	return t.checkReplicaRole(leaf)
}

func (t *TLS) verifyReplica(state tls.ConnectionState) error {
	roots, err := t.Credentials.Roots()
	if err != nil {
		return err
	}
	// A replica that only dials the cluster may have no server certificate.
	if err := verify(state.PeerCertificates, roots, time.Now(), x509.ExtKeyUsageClientAuth); err != nil {
		return err
	}
	return t.checkReplicaRole(state.PeerCertificates[0])
}

func (t *TLS) checkReplicaRole(leaf *x509.Certificate) error {
	if role := t.role(leaf); role < Lease {
		return fmt.Errorf("certificate for %.200q has role %s, but a replica needs lease: add its name to TLS.Allow", strings.Join(namesOf(leaf), ", "), role)
	}
	return nil
}
