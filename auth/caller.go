package auth

import (
	"crypto/x509"
	"fmt"
	"net"
	"net/url"
	"strconv"
	"strings"

	"example.com/tenure"
)

// A Rule grants a role for the keys that start with Prefix. An empty prefix covers
// all keys. Only [Read] and [Lease] can be limited to a prefix.
type Rule struct {
	Role   Role
	Prefix string
}

// ParseRule parses ROLE or ROLE:PREFIX. The prefix may be percent-encoded. The
// error is a [*tenure.InvalidError].
func ParseRule(text string) (Rule, error) {
	name, encoded, limited := strings.Cut(text, ":")
	role, err := ParseRole(name)
	if err != nil || !limited {
		return Rule{Role: role}, err
	}
	prefix, err := url.PathUnescape(encoded)
	if err != nil || strings.HasSuffix(encoded, "*") {
		return Rule{}, &tenure.InvalidError{Field: "prefix", Value: strconv.Quote(encoded), Bound: "a literal key prefix such as ledger/ (write % as %25 and a final * as %2A)"}
	}
	rule := Rule{Role: role, Prefix: prefix}
	if err := rule.validateLimited(); err != nil {
		return Rule{}, err
	}
	return rule, nil
}

// validateLimited checks a rule that must have a prefix, so that an unset variable
// does not grant all keys.
func (r Rule) validateLimited() error {
	if r.Role != Read && r.Role != Lease {
		return &tenure.InvalidError{Field: "rule", Value: strconv.Quote(r.String()), Bound: "for the role read or lease: other roles cannot be limited to a prefix"}
	}
	if tenure.ValidateKey(r.Prefix) != nil {
		return &tenure.InvalidError{Field: "prefix", Value: fmt.Sprintf("%.80q", r.Prefix), Bound: fmt.Sprintf("a key prefix of 1 to %d bytes of UTF-8 without control characters", tenure.MaxKeyBytes)}
	}
	return nil
}

// String returns the rule as [ParseRule] reads it.
func (r Rule) String() string {
	if r.Prefix == "" {
		return r.Role.String()
	}
	return r.Role.String() + ":" + strings.NewReplacer("%2F", "/", "=", "%3D").Replace(url.PathEscape(r.Prefix))
}

// A Caller is the identity and the rights behind a certificate or a token.
type Caller struct {
	Name  string // for logs and errors, such as "certificate ledger"; empty if anonymous
	Role  Role   // for all keys
	Rules []Rule // additional rights by prefix; must not be modified
}

// RoleFor returns the caller's role for a key, which is also its lowest role for
// the keys that start with it.
func (c Caller) RoleFor(key string) Role {
	role := c.Role
	for _, rule := range c.Rules {
		if strings.HasPrefix(key, rule.Prefix) {
			role = max(role, rule.Role)
		}
	}
	return role
}

// Highest returns the highest role that the caller has for any key.
func (c Caller) Highest() Role {
	role := c.Role
	for _, rule := range c.Rules {
		role = max(role, rule.Role)
	}
	return role
}

// CallerOf returns the caller at the other end of an accepted connection, after the
// first read. A connection that is not a [Peer] is unauthenticated plain text and
// has every right.
func CallerOf(conn net.Conn) Caller {
	switch peer := conn.(type) {
	case interface{ Caller() Caller }:
		return peer.Caller()
	case Peer:
		return Caller{Role: peer.Role()}
	}
	return Caller{Role: Node}
}

// caller returns the identity and the rights of a verified certificate.
func (t *TLS) caller(leaf *x509.Certificate) Caller {
	names := namesOf(leaf)
	c := Caller{Name: "certificate " + strings.Join(names, ","), Role: t.role(leaf)}
	if len(names) == 0 {
		c.Name = fmt.Sprintf("certificate CN=%s without a DNS or URI subject alternative name", leaf.Subject.CommonName)
	}
	for _, name := range names {
		c.Rules = append(c.Rules, t.AllowPrefixes[name]...)
	}
	return c
}
