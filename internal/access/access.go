// Package access enforces a caller's rights and writes the audit log, for both the
// HTTP API and the binary protocol.
package access

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"example.com/tenure"
	"example.com/tenure/auth"
)

// A Guard checks the requests of one caller, and audits those that it denies.
type Guard struct {
	auth.Caller
	Remote string // the caller's address
	Audit  *Audit // may be nil
}

// Field is the Field of the [*tenure.InvalidError] that denies a request.
const Field = "role"

// Operation checks that the caller has a role for at least one key.
func (g *Guard) Operation(op string, need auth.Role) error {
	if g.Highest() >= need {
		return nil
	}
	return g.deny(op, "", g.Highest(), need)
}

// Key checks that the caller has a role for a key, or for all keys with that prefix.
func (g *Guard) Key(op, key string, need auth.Role) error {
	if role := g.RoleFor(key); role < need {
		return g.deny(op, key, role, need)
	}
	return nil
}

func (g *Guard) deny(op, key string, role, need auth.Role) *tenure.InvalidError {
	if tenure.ValidateKey(key) != nil {
		key = ""
	}
	g.Record(Denied, op, "key", key)
	return &tenure.InvalidError{Key: key, Field: Field, Value: role.String(), Bound: fmt.Sprintf("%v or more for %s (permission denied: %s)", need, op, g.rights())}
}

// rights describes the caller for an error message.
func (g *Guard) rights() string {
	if g.Name == "" {
		return "no valid certificate or token was presented"
	}
	var rights []string
	if g.Role != auth.None {
		rights = append(rights, g.Role.String())
	}
	for _, rule := range g.Rules {
		rights = append(rights, rule.String())
	}
	return fmt.Sprintf("%.200s has %.200s", g.Name, cmp.Or(strings.Join(rights, ", "), "no role"))
}

// Readable returns the prefixes that the caller may read: sorted, and none within another.
func (g *Guard) Readable() []string {
	if g.Role >= auth.Read {
		return []string{""}
	}
	var all, disjoint []string
	for _, rule := range g.Rules {
		all = append(all, rule.Prefix)
	}
	slices.Sort(all)
	for _, prefix := range all {
		if n := len(disjoint); n == 0 || !strings.HasPrefix(prefix, disjoint[n-1]) {
			disjoint = append(disjoint, prefix)
		}
	}
	return disjoint
}

// List returns a page from list. A listing without a prefix has the keys that the
// caller may read. Any other prefix must be readable as a whole, so that a program
// never takes a partial view for a complete one. Cursors are keys.
func (g *Guard) List(ctx context.Context, l tenure.Listing, list func(context.Context, tenure.Listing) (tenure.Page, error)) (tenure.Page, error) {
	if l.Prefix != "" || g.Role >= auth.Read {
		if err := g.Key("list", l.Prefix, auth.Read); err != nil {
			return tenure.Page{}, err
		}
		return list(ctx, l)
	}
	var page tenure.Page
	limit := cmp.Or(l.Limit, tenure.DefaultListing)
	for _, prefix := range g.Readable() {
		l.Prefix, l.Limit = prefix, limit-len(page.Views)
		if l.Limit == 0 {
			page.Cursor = page.Views[limit-1].Record.Key
			break
		}
		part, err := list(ctx, l)
		if err != nil {
			return tenure.Page{}, err
		}
		if page.Views, page.Cursor = append(page.Views, part.Views...), part.Cursor; page.Cursor != "" {
			break
		}
	}
	return page, nil
}

// Watch checks a watch and returns its effective options. A caller with a single
// readable prefix can omit it.
func (g *Guard) Watch(o tenure.WatchOptions) (tenure.WatchOptions, error) {
	if readable := g.Readable(); o.Key == "" && o.Prefix == "" && len(readable) == 1 {
		o.Prefix = readable[0]
	}
	op := "watch"
	if o.Key == "" && o.Prefix == "" {
		op = "a watch without a key or prefix"
	}
	err := g.Key(op, cmp.Or(o.Key, o.Prefix), auth.Read)
	if err == nil && o.Expiry != "" {
		err = g.Key(op, o.Expiry, auth.Read)
	}
	return o, err
}

// Apply passes the items whose keys the caller may lease to apply, and denies the
// others. One denied key therefore does not fail the renewals that share its request.
func Apply[T any](g *Guard, op string, items []T, key func(T) string, apply func([]T) []tenure.Result) []tenure.Result {
	denied := func(item T) bool { return g.RoleFor(key(item)) < auth.Lease }
	if g.Role >= auth.Lease || !slices.ContainsFunc(items, denied) {
		return apply(items)
	}
	var applied []tenure.Result
	if allowed := slices.DeleteFunc(slices.Clone(items), denied); len(allowed) > 0 {
		applied = apply(allowed)
	}
	results := make([]tenure.Result, len(items))
	for i, item := range items {
		if results[i].Err = g.Key(op, key(item), auth.Lease); results[i].Err == nil {
			results[i], applied = applied[0], applied[1:]
		}
	}
	return results
}
