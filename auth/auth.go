// Package auth provides mutual TLS and role-based access control for nodes, clients and
// the replicas of a fleet.
//
//	credentials, err := auth.Files("node.crt", "node.key", "ca.crt")
//	n, err := node.Open(ctx, node.Config{..., TLS: &auth.TLS{Credentials: credentials}})
//
// The roles are [Read], [Lease], [Admin] and [Node], and each includes the previous ones.
// A certificate gets its role from its subject alternative names: DNS names and URIs,
// compared exactly. The common name and the peer's address are ignored. A client can
// present a token instead, and a [Rule] limits a role to a key prefix.
//
// The package assumes that the CA issues each name only to its rightful owner, and that
// host clocks are accurate enough to check certificate validity.
// docs/operations/security.md is the guide.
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

// A Role is a level of access. Each role includes the lower ones.
type Role uint8

// The roles.
const (
	None  Role = iota // checks whether the node is up
	Read              // reads leases, members and metrics
	Lease             // acquires, renews, releases and forgets
	Admin             // adds and removes nodes, moves leadership, takes backups
	Node              // uses Raft and the other calls between nodes
)

var roleNames = [...]string{"none", "read", "lease", "admin", "node"}

// String returns the role in lower case.
func (r Role) String() string {
	if int(r) < len(roleNames) {
		return roleNames[r]
	}
	return fmt.Sprintf("role %d", uint8(r))
}

// ParseRole parses read, lease or admin. The other roles cannot be assigned: only a
// certificate with the node name makes a node. The error is a [*tenure.InvalidError].
func ParseRole(name string) (Role, error) {
	if i := slices.Index(roleNames[:], strings.ToLower(strings.TrimSpace(name))); i >= int(Read) && i <= int(Admin) {
		return Role(i), nil
	}
	return None, &tenure.InvalidError{Field: "role", Value: fmt.Sprintf("%q", name), Bound: "read, lease or admin"}
}

// DefaultNodeName is the default of TLS.NodeName.
const DefaultNodeName = "node.tenure"

// Credentials supply a certificate and the trusted CAs. Both methods are called
// concurrently at every handshake, and must return quickly. [Files] is one implementation.
type Credentials interface {
	// Certificate returns the certificate with its key.
	Certificate() (*tls.Certificate, error)
	// Roots returns the cluster's CAs. It must return the same pointer while they are
	// unchanged: a new pool causes open connections to be verified again.
	Roots() (*x509.CertPool, error)
}

// TLS configures how one end of a connection authenticates itself and authorizes its
// peers. It must not be modified after first use.
type TLS struct {
	Credentials Credentials
	// NodeName is the name in every node's certificate, and in no other. Clients require
	// it of the server, so that only a node can grant leases. Empty is [DefaultNodeName].
	NodeName string
	// Allow assigns roles to other certificates by name. An unlisted name has no rights.
	// With nil, the names read, lease and admin have the roles of the same name.
	Allow map[string]Role
	// Tokens, if not nil, give roles to HTTP requests and to clients that set Token.
	Tokens *Tokens
	// Migrate also accepts plain text, with every right, and dials peers without TLS in
	// plain text. Use it only for the first of the two rolling restarts that enable TLS.
	Migrate bool
	// AllowPrefixes gives certificates, by name, roles for key prefixes in addition
	// to their role in Allow. Each rule must have a prefix. If it is not nil, the
	// names read, lease and admin have no default role.
	AllowPrefixes map[string][]Rule
	// Token identifies a client whose Credentials return an empty certificate. It is
	// sent only over TLS, to a verified node. A certificate takes precedence.
	Token string
}

// Validate returns a [*tenure.InvalidError] for invalid settings, such as missing
// credentials or a role in Allow that cannot be assigned. A nil TLS is valid and
// means plain text.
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
