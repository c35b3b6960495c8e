// Package auth says who may do what: it puts TLS under a node's port and under
// whoever dials it, and tells the roles of those who come in.
//
// There are four roles, and each may do what the ones before it may: [Read]
// looks, [Lease] acquires, renews, releases and forgets, [Admin] changes the
// cluster, [Node] is one of it. A certificate has a role by its names
// (DNS names and URIs of its subject alternative names, compared whole, never its
// common name), a client also by a token.
//
// It assumes that the authority signs names only for those whom they belong to,
// and that the clocks of hosts are right to within the certificates' validity.
// It never holds the address of a peer against its certificate.
//
//	credentials := auth.Files("node.crt", "node.key", "ca.crt")
//	node.Open(ctx, node.Config{..., TLS: &auth.TLS{Credentials: credentials}})
package auth

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"slices"
	"strings"

	"example.com/tenure"
)

// A Role says what somebody may do. Each includes those below it.
type Role uint8

// The roles.
const (
	None  Role = iota // asks whether the node is up
	Read              // looks at leases, members and figures
	Lease             // acquires, renews, releases and forgets
	Admin             // adds and removes nodes, moves leadership, takes backups
	Node              // is a node: Raft, and what nodes ask each other
)

var roleNames = [...]string{"none", "read", "lease", "admin", "node"}

// String returns the role in lower case.
func (r Role) String() string {
	if int(r) < len(roleNames) {
		return roleNames[r]
	}
	return fmt.Sprintf("role %d", uint8(r))
}

// ParseRole returns the role with that name: read, lease or admin. The others
// are not for giving: who is a node is said by its certificate. The error is a
// [*tenure.InvalidError].
func ParseRole(name string) (Role, error) {
	if i := slices.Index(roleNames[:], strings.ToLower(strings.TrimSpace(name))); i >= int(Read) && i <= int(Admin) {
		return Role(i), nil
	}
	return None, &tenure.InvalidError{Field: "role", Value: fmt.Sprintf("%q", name), Bound: "read, lease or admin"}
}

// DefaultNodeName is the name that the certificates of nodes have.
const DefaultNodeName = "node.tenure"

// Credentials are what one end shows of itself and whom it believes. Both
// functions are asked at every handshake, from several goroutines, and must not
// block on the network for long. [Files] is one implementation.
type Credentials interface {
	// Certificate returns the certificate with its key.
	Certificate() (*tls.Certificate, error)
	// Roots returns the authorities that sign for this cluster. The same set is
	// the same pointer: a new one has open connections looked at again.
	Roots() (*x509.CertPool, error)
}

// TLS says how one end of a connection proves who it is, and what it asks of
// the other. It must not be changed once it is in use.
type TLS struct {
	Credentials Credentials
	// NodeName is the name that every node's certificate has, and nobody else's;
	// "" is [DefaultNodeName]. Whoever dials asks for it: who answers 'granted'
	// must be a node.
	NodeName string
	// Allow gives roles to other certificates, by name. A name without a role
	// may do nothing. Nil allows the names read, lease and admin to do what they
	// say.
	Allow map[string]Role
	// Tokens, if not nil, give roles to HTTP requests and to clients that set Token.
	Tokens *Tokens
	// Migrate takes plain text too, from anybody and for everything, and dials it
	// where there is no TLS yet. It is for the first of two rolling restarts
	// only.
	Migrate bool
	// AllowPrefixes gives certificates, by name, roles for key prefixes in addition
	// to their role in Allow. Each rule must have a prefix. If it is not nil, the
	// names read, lease and admin have no default role.
	AllowPrefixes map[string][]Rule
	// Token identifies a client whose Credentials return an empty certificate. It is
	// sent only over TLS, to a verified node. A certificate takes precedence.
	Token string
}

// Validate reports, as a [*tenure.InvalidError], what would let in the wrong ones or
// nobody: no credentials, or a role of Allow that is not for giving. Nil is no TLS.
func (t *TLS) Validate() error {
	if t == nil {
		return nil
	}
	if t.Credentials == nil {
		return &tenure.InvalidError{Field: "TLS.Credentials", Value: "nil", Bound: "set unless TLS is nil"}
	}
	if len(t.Token) > maxToken {
		return &tenure.InvalidError{Field: "TLS.Token", Value: fmt.Sprintf("of %d bytes", len(t.Token)), Bound: fmt.Sprintf("at most %d bytes", maxToken)}
	}
	for name, role := range t.Allow {
		if role > Admin {
			return &tenure.InvalidError{Field: "TLS.Allow", Value: fmt.Sprintf("%v for %q", role, name), Bound: "read, lease or admin: only the node name grants the node role"}
		}
	}
	for _, rules := range t.AllowPrefixes {
		for _, rule := range rules {
			if err := rule.validateLimited(); err != nil {
				return err
			}
		}
	}
	return nil
}

func (t *TLS) nodeName() string { return cmp.Or(t.NodeName, DefaultNodeName) }

// role returns what a certificate may do.
func (t *TLS) role(leaf *x509.Certificate) Role {
	role := None
	for _, name := range namesOf(leaf) {
		switch given, ok := t.Allow[name]; {
		case name == t.nodeName():
			return Node
		case t.Allow == nil && t.AllowPrefixes == nil:
			if given, _ = ParseRole(name); given.String() == name { // names are case-sensitive
				role = max(role, given)
			}
		case ok:
			role = max(role, given)
		}
	}
	return role
}

// namesOf returns the names that a certificate was signed for.
func namesOf(leaf *x509.Certificate) []string {
	names := slices.Clone(leaf.DNSNames)
	for _, uri := range leaf.URIs {
		names = append(names, uri.String())
	}
	return names
}
