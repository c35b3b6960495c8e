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
// with the cluster, and requires at least the [Lease] role of the other end for the
// keys under prefix. Credentials are read at every handshake.
func (t *TLS) ReplicaConfig(prefix string) *tls.Config {
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		SessionTicketsDisabled: true,
		ClientAuth:             tls.RequireAnyClientCert,
		GetCertificate:         func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return t.Credentials.Certificate() },
		GetClientCertificate:   func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return t.Credentials.Certificate() },
		InsecureSkipVerify:     true, // VerifyConnection checks the chain, and the role instead of a host name
		VerifyConnection:       func(state tls.ConnectionState) error { return t.verifyReplica(state, prefix) },
	}
}

// ValidateReplica is [TLS.Validate] for a replica of a fleet. It also returns an
// error if peers with the same settings would reject the role of its certificate.
func (t *TLS) ValidateReplica(prefix string) error {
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
	return t.checkReplicaRole(leaf, prefix)
}

func (t *TLS) verifyReplica(state tls.ConnectionState, prefix string) error {
	roots, err := t.Credentials.Roots()
	if err != nil {
		return err
	}
	// A replica that only dials the cluster may have no server certificate.
	if err := verify(state.PeerCertificates, roots, time.Now(), x509.ExtKeyUsageClientAuth); err != nil {
		return err
	}
	return t.checkReplicaRole(state.PeerCertificates[0], prefix)
}

func (t *TLS) checkReplicaRole(leaf *x509.Certificate, prefix string) error {
	if role := t.caller(leaf).RoleFor(prefix); role < Lease {
		return fmt.Errorf("certificate for %.200q has role %s for keys under %q, but a replica needs lease: add its name to TLS.AllowPrefixes or TLS.Allow", strings.Join(namesOf(leaf), ", "), role, prefix)
	}
	return nil
}
