package service

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync"

	"example.com/tenure/internal/input"
)

// A keyPair is the certificate for clients. It reads its files for each handshake, so that
// a renewed certificate needs no restart.
type keyPair struct {
	certFile, keyFile string

	mu        sync.Mutex
	cert, key []byte           // as last read, valid or not
	current   *tls.Certificate // the last valid pair
}

// loadKeyPair returns nil without --https-cert and --https-key.
func (o *Options) loadKeyPair() (*keyPair, error) {
	if o.HTTPSCert == "" && o.HTTPSKey == "" {
		return nil, nil
	}
	if o.HTTPSCert == "" || o.HTTPSKey == "" {
		return nil, errors.New("--https-cert and --https-key must be given together, as PEM files")
	}
	p := &keyPair{certFile: o.HTTPSCert, keyFile: o.HTTPSKey}
	_, err := p.load()
	return p, err
}

// load returns the last valid pair, and an error once for each invalid change of the files.
func (p *keyPair) load() (*tls.Certificate, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	cert, certErr := input.ReadPEM(p.certFile)
	key, keyErr := input.ReadPEM(p.keyFile)
	if p.current != nil && bytes.Equal(cert, p.cert) && bytes.Equal(key, p.key) {
		return p.current, nil
	}
	p.cert, p.key = cert, key
	pair, err := input.KeyPair(cert, key)
	if err = cmp.Or(certErr, keyErr, err); err != nil {
		return p.current, fmt.Errorf("--https-cert %s with --https-key %s: %w", p.certFile, p.keyFile, err)
	}
	p.current = &pair
	return p.current, nil
}

// clientListener returns the listener for a server that ConfigureServer has seen. With a
// certificate, its clients must use TLS.
func (r *Replica) clientListener(server *http.Server) (net.Listener, error) {
	config := cmp.Or(server.TLSConfig.Clone(), new(tls.Config))
	switch own := len(config.Certificates) > 0 || config.GetCertificate != nil || config.GetConfigForClient != nil; {
	case own && r.https != nil:
		return nil, errors.New("both --https-cert and the TLSConfig of ConfigureServer provide a certificate; remove one")
	case r.https != nil:
		config.GetCertificate = func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
			pair, err := r.https.load()
			if err != nil {
				r.log.Warn("keeping the previous certificates", "error", err)
			}
			return pair, nil
		}
	case own:
	case config.ClientAuth != tls.NoClientCert:
		return nil, errors.New("the TLSConfig of ConfigureServer asks for client certificates, but has no certificate of its own; add one, or set --https-cert and --https-key")
	default:
		if server.TLSConfig != nil { // http2.ConfigureServer also sets one for plain HTTP
			r.log.Warn("serving plain HTTP, because the server's TLSConfig has no certificate; set --https-cert and --https-key")
		}
		return r.listener, nil
	}
	if r.indirect {
		return nil, errors.New("with HTTPS, replicas cannot forward through this fleet.Config.Transport; leave it nil, or use an *http.Transport that connects with DialContext and uses no proxy")
	}
	if len(config.NextProtos) == 0 {
		config.NextProtos = []string{"http/1.1"}
		if servesHTTP2(server) {
			config.NextProtos = []string{"h2", "http/1.1"}
		}
	}
	server.TLSConfig = config // Serve enables HTTP/2 by its NextProtos
	return httpsListener{r.listener, config.Clone(), r.fleet}, nil
}

// servesHTTP2 follows the rule of [http.Server.Protocols].
func servesHTTP2(server *http.Server) bool {
	if server.Protocols != nil {
		return server.Protocols.HTTP2()
	}
	return server.TLSNextProto == nil || server.TLSNextProto["h2"] != nil
}

// An httpsListener applies TLS to clients only. Replicas share the port, and have already
// completed a handshake of their own.
type httpsListener struct {
	net.Listener
	config *tls.Config
	fleet  anyFleet
}

func (l httpsListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil || l.fleet.FromReplica(conn.LocalAddr()) {
		return conn, err
	}
	return tls.Server(conn, l.config), nil
}
