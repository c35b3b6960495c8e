// Package settings parses the settings that 'tenure serve' and package service share:
// peers, TLS files, rights and environment variables.
package settings

import (
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"

	"example.com/tenure"
	"example.com/tenure/auth"
	"example.com/tenure/internal/input"
	"example.com/tenure/node"
)

// Peers parses items such as n1=10.0.0.1:7400 and drops duplicates. The error is a
// [*tenure.InvalidError].
func Peers(items []string) ([]node.Peer, error) {
	var peers []node.Peer
	for _, item := range items {
		id, addr, err := input.Peer("peers", item)
		if err != nil {
			return nil, err
		}
		if peer := (node.Peer{ID: id, Addr: addr}); !slices.Contains(peers, peer) {
			peers = append(peers, peer)
		}
	}
	return peers, nil
}

// IsLoopback reports whether addr is a HOST:PORT that only this machine can reach.
func IsLoopback(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	return err == nil && (host == "localhost" || net.ParseIP(host).IsLoopback())
}

// TLSFiles are the values of --tls-cert, --tls-key and --tls-ca.
type TLSFiles struct{ Cert, Key, CA string }

// Missing returns the flags that have no value.
func (f TLSFiles) Missing() (flags []string) {
	for _, file := range [][2]string{{"--tls-cert", f.Cert}, {"--tls-key", f.Key}, {"--tls-ca", f.CA}} {
		if file[1] == "" {
			flags = append(flags, file[0])
		}
	}
	return flags
}

// Load reads the files. It returns nil if none is set. An incomplete set is an error,
// so that it never means plain text.
func (f TLSFiles) Load() (auth.Credentials, error) {
	if f == (TLSFiles{}) {
		return nil, nil
	}
	if missing := f.Missing(); len(missing) > 0 {
		return nil, fmt.Errorf("TLS requires all three files: %s missing", strings.Join(missing, " and "))
	}
	set, err := auth.Files(f.Cert, f.Key, f.CA)
	if err != nil {
		return nil, fmt.Errorf("TLS: %w", err)
	}
	return set, nil
}

// Allow adds the entries of one --allow flag to the rights in to.
func Allow(to *auth.TLS, text string) error {
	var entries []string
	for part := range strings.SplitSeq(text, ",") {
		items := input.Split(part)
		if len(items) > 1 && strings.Count(part, "=") == 1 { // one name that contains spaces
			items = []string{strings.TrimSpace(part)}
		}
		entries = append(entries, items...)
	}
	malformed := func(value string) error {
		return &tenure.InvalidError{Field: "allow", Value: strconv.Quote(value), Bound: "ROLE=NAME or ROLE:PREFIX=NAME"}
	}
	if len(entries) == 0 {
		return malformed(text)
	}
	if to.Allow == nil {
		to.Allow, to.AllowPrefixes = map[string]auth.Role{}, map[string][]auth.Rule{}
	}
	for _, entry := range entries {
		granted, name, _ := strings.Cut(entry, "=")
		if name == "" {
			return malformed(entry)
		}
		switch rule, err := auth.ParseRule(granted); {
		case err != nil:
			return err
		case rule.Prefix == "":
			to.Allow[name] = max(to.Allow[name], rule.Role)
		default:
			to.AllowPrefixes[name] = append(to.AllowPrefixes[name], rule)
		}
	}
	return nil
}
