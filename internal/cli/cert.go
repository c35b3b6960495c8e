package cli

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"example.com/tenure/auth"
	"example.com/tenure/internal/input"
)

var certVerb = verb{
	name:    "cert",
	summary: "create a CA, certificates and API tokens",
	help: `
  tenure cert ca                        ca.crt and ca.key
  tenure cert node n1 --san 10.0.0.1    n1.crt and n1.key
  tenure cert client ledger             ledger.crt and ledger.key
  tenure cert token read grafana        prints a token; adds its hash to 'tokens'
  tenure cert token lease:jobs/ cron    a token limited to a key prefix

A client gets its role by name: 'tenure serve --allow admin=ops,lease=ledger'.
Only if --allow is not set, the names read, lease and admin have those roles.

Anyone with ca.key can create a node, so keep it off the nodes. Existing files
are never overwritten.
`,
	prepare: prepareCert,
}

func prepareCert(c *call) action {
	var kind string
	c.operand("ca|node|client|token", func(text string) (err error) {
		kind, err = input.Choice("kind", text, "ca", "node", "client", "token")
		return err
	})
	name := c.option("NAME", nil)
	second := c.option("TOKEN-NAME", nil)
	dir := c.path(flagRow{name: "dir", value: "DIR", usage: "directory of the files, created if missing (default the current directory)"})
	nodeName := c.text(flagRow{name: "tls-node-name", value: "NAME", usage: "name that identifies node certificates (default " + auth.DefaultNodeName + ")"}, nil)
	sans := c.list(flagRow{name: "san", value: "NAME,...", usage: "additional DNS names or IP addresses of a node, for curl and browsers"})
	var rules []auth.Rule
	c.afterwards(func() (err error) {
		switch {
		case len(*sans) > 0 && kind != "node":
			return c.usage("--san applies only to node certificates")
		case kind == "ca" && name.given, kind != "token" && second.given:
			return c.usage("too many names")
		case kind != "ca" && !name.given:
			return c.usage("NAME is missing")
		case kind == "token" && !second.given:
			return c.usage("'tenure cert token ROLE NAME' takes a role and a name")
		case second.given && len(strings.Fields(second.value)) != 1 || strings.TrimSpace(second.value) != second.value:
			return c.usage("a token's name must be one word")
		case kind == "token":
			rules, err = parseRules(name.value)
		}
		return err
	})
	return func(context.Context) error {
		if err := os.MkdirAll(cmp.Or(*dir, "."), 0o700); err != nil {
			return err
		}
		file := func(name string) string { return filepath.Join(*dir, name) }
		if kind == "token" {
			return c.addToken(file("tokens"), rules, second.value)
		}
		if kind == "ca" {
			issued, err := auth.NewAuthority("Tenure")
			if err != nil {
				return err
			}
			return c.writeIssued(issued, file("ca"))
		}
		authority, err := readIssued(file("ca"))
		if err != nil {
			return fmt.Errorf("%w: create the CA with 'tenure cert ca'", err)
		}
		names := []string{name.value}
		if kind == "node" {
			names = append(names, auth.DefaultNodeName)
			if *nodeName != "" {
				names[1] = *nodeName
			}
		} else if name.value == auth.DefaultNodeName || name.value == *nodeName {
			return c.usage("a client named %s would be a node", name.value)
		}
		issued, err := authority.Issue(append(names, *sans...)...)
		if err != nil {
			return err
		}
		return c.writeIssued(issued, file(fileName(name.value)))
	}
}

// fileName returns a name for the files of a certificate that stays in their directory.
var fileName = strings.NewReplacer("://", "_", "/", "_", `\`, "_").Replace

// parseRules parses a non-empty list of ROLE or ROLE:PREFIX.
func parseRules(text string) (rules []auth.Rule, err error) {
	for _, item := range input.Split(text) {
		rule, err := auth.ParseRule(item)
		if err != nil {
			return nil, err
		}
		rules = append(rules, rule)
	}
	if len(rules) == 0 {
		return nil, invalid("role", strconv.Quote(text), "read, lease or admin")
	}
	// In a token file, the last role without a prefix wins.
	slices.SortStableFunc(rules, func(a, b auth.Rule) int { return cmp.Compare(a.Role, b.Role) })
	return rules, nil
}

func readIssued(base string) (auth.Issued, error) {
	cert, err := input.ReadPEM(base + ".crt")
	if err != nil {
		return auth.Issued{}, err
	}
	key, err := input.ReadPEM(base + ".key")
	return auth.Issued{Cert: cert, Key: key}, err
}

// writeIssued says which files it wrote.
func (c *call) writeIssued(issued auth.Issued, base string) error {
	pair, err := tls.X509KeyPair(issued.Cert, issued.Key)
	if err != nil {
		return err
	}
	cert, err := x509.ParseCertificate(pair.Certificate[0])
	if err != nil {
		return err
	}
	if err := writeNewPair(base, issued); err != nil {
		return err
	}
	return c.did(struct {
		Cert    string    `json:"cert"`
		Key     string    `json:"key"`
		Expires time.Time `json:"expires"`
	}{base + ".crt", base + ".key", cert.NotAfter}, "wrote %s.crt and %s.key; the certificate expires on %s", base, base, cert.NotAfter.Format(time.DateOnly))
}

// writeNewPair writes both files or none.
func writeNewPair(base string, issued auth.Issued) error {
	if err := writeNew(base+".key", issued.Key, 0o600); err != nil {
		return err
	}
	if err := writeNew(base+".crt", issued.Cert, 0o644); err != nil {
		return errors.Join(err, os.Remove(base+".key"))
	}
	return nil
}

func writeNew(path string, content []byte, mode os.FileMode) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
	if err != nil {
		return err
	}
	_, err = f.Write(content)
	return errors.Join(err, f.Close())
}

// addToken adds a token to a file that nodes read, and prints it: nobody can
// read it anywhere later.
func (c *call) addToken(path string, rules []auth.Rule, name string) error {
	token, line := auth.NewTokenFor(name, rules...)
	before, err := input.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if len(before) > 0 && before[len(before)-1] != '\n' { // an editor left the last line open
		line = "\n" + line
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteString(line)
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	return c.did(struct {
		Token string `json:"token"`
	}{token}, "%s", token)
}
