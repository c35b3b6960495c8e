package caddy

import (
	"fmt"

	"github.com/caddyserver/caddy/v2"
	"github.com/caddyserver/caddy/v2/caddyconfig/caddyfile"

	"example.com/tenure/auth"
)

// TLS configures mutual TLS to the nodes. The files are PEM, and are reloaded at each
// handshake.
type TLS struct {
	// CertFile is a client certificate with the lease role.
	CertFile string `json:"cert_file"`
	// KeyFile is the certificate's private key.
	KeyFile string `json:"key_file"`
	// CAFile holds the trusted CA certificates.
	CAFile string `json:"ca_file"`
	// NodeName is the name in the nodes' certificates. The default is node.tenure.
	NodeName string `json:"node_name,omitempty"`
}

func (t *TLS) parse(d *caddyfile.Dispenser) error {
	if !d.Args(&t.CertFile, &t.KeyFile, &t.CAFile) || d.Args(&t.NodeName) && d.NextArg() {
		return d.Err("expected 'tls CERT_FILE KEY_FILE CA_FILE [NODE_NAME]'")
	}
	return nil
}

func (t *TLS) load(ctx caddy.Context) (*auth.TLS, error) {
	files, err := auth.Files(t.CertFile, t.KeyFile, t.CAFile)
	if err != nil {
		return nil, fmt.Errorf("tenure: load cert_file, key_file and ca_file: %w", err)
	}
	logger := ctx.Logger().Sugar()
	files.Warn = func(err error) { logger.Warnw("cannot reload TLS files; keeping the previous ones", "error", err) }
	return &auth.TLS{Credentials: files, NodeName: t.NodeName}, nil
}
