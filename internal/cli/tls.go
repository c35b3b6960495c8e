package cli

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"strings"

	"example.com/tenure/auth"
	"example.com/tenure/internal/input"
	"example.com/tenure/internal/settings"
)

// The flags of TLS, which nodes and clients share. Each can be left to a variable
// of the environment, so that a shell has to say it once.
var tlsFiles = [3]struct{ name, variable, usage string }{
	{"tls-cert", "TENURE_TLS_CERT", "certificate (PEM)"},
	{"tls-key", "TENURE_TLS_KEY", "private key (PEM)"},
	{"tls-ca", "TENURE_TLS_CA", "trusted CA certificates (PEM)"},
}

// nodeNameVariable is the environment's variable for --tls-node-name.
const nodeNameVariable = "TENURE_TLS_NODE_NAME"

// tls declares the flags of TLS. What it returns has no credentials where none
// of them was given, and says what is wrong with a half set before anything is
// done: it is never taken for plain text.
func (c *call) tls() *auth.TLS { return c.tlsOrToken(new(string)) }

// tlsOrToken is tls for a client that needs only --tls-ca if it has a token.
func (c *call) tlsOrToken(token *string) *auth.TLS {
	out := &auth.TLS{}
	var files [3]*string
	for i, file := range tlsFiles {
		files[i] = c.text(flagRow{name: file.name, value: "FILE", usage: fmt.Sprintf("%s (default $%s)", file.usage, file.variable)}, nil)
	}
	name := c.text(flagRow{name: "tls-node-name", value: "NAME", usage: "name that identifies node certificates (default $" + nodeNameVariable + ", or " + auth.DefaultNodeName + ")"}, nil)
	c.afterwards(func() error {
		var missing []string
		for i, file := range tlsFiles {
			if *files[i] == "" {
				*files[i] = c.lookup(file.variable)
			}
			if *files[i] == "" {
				missing = append(missing, "--"+file.name)
				continue
			}
			c.setenv(file.variable, *files[i])
		}
		if *name == "" {
			*name = c.lookup(nodeNameVariable)
		}
		c.setenv(nodeNameVariable, *name)
		out.NodeName = *name
		if len(missing) == len(files) {
			return nil
		}
		if *token != "" && *files[0] == "" && *files[1] == "" {
			var err error
			out.Credentials, err = readCA(*files[2])
			return err
		}
		if len(missing) > 0 {
			return c.usage("TLS requires all three files: %s missing", strings.Join(missing, " and "))
		}
		set, err := auth.Files(*files[0], *files[1], *files[2])
		if err != nil {
			return fmt.Errorf("TLS: %w", err)
		}
		out.Credentials = set
		return nil
	})
	return out
}

// caOnly are credentials that verify nodes and present no certificate.
type caOnly struct{ roots *x509.CertPool }

func (c caOnly) Certificate() (*tls.Certificate, error) { return &tls.Certificate{}, nil }
func (c caOnly) Roots() (*x509.CertPool, error)         { return c.roots, nil }

func readCA(path string) (auth.Credentials, error) {
	text, err := input.ReadPEM(path)
	if err != nil {
		return nil, fmt.Errorf("--tls-ca: %w", err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("--tls-ca: %s contains no CA certificate in PEM format", path)
	}
	return caOnly{roots}, nil
}

// serverTLS declares what a node takes beside.
func (c *call) serverTLS() *auth.TLS {
	out := c.tls()
	c.add(flagRow{name: "allow", value: "ROLE[:PREFIX]=NAME,...", usage: "grant read, lease or admin to a certificate name, optionally for a key prefix; repeatable"},
		func(text string) error { return settings.Allow(out, text) })
	tokens := c.text(flagRow{name: "tokens", value: "FILE", usage: "API token file, as written by 'tenure cert token'"}, nil)
	migrate := c.toggle("tls-migrate", "also accept and dial plain text; only while migrating to TLS")
	c.afterwards(func() (err error) {
		if out.Credentials == nil {
			if c.given("allow") || *tokens != "" || *migrate {
				return c.usage("--allow, --tokens and --tls-migrate require --tls-cert, --tls-key and --tls-ca")
			}
			return nil
		}
		out.Migrate = *migrate
		if *tokens != "" {
			if out.Tokens, err = auth.ReadTokens(*tokens); err != nil {
				return fmt.Errorf("--tokens: %w", err)
			}
		}
		return nil
	})
	return out
}

// orNil returns nil where there are no credentials.
func orNil(t *auth.TLS) *auth.TLS {
	if t.Credentials == nil {
		return nil
	}
	return t
}
