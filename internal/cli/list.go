package cli

import (
	"context"
	"slices"
	"strings"

	"example.com/tenure"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/input"
)

var listVerb = verb{
	name:    "list",
	summary: "list keys and their owners",
	help: `
Keys are sorted by bytes and printed as they arrive. --timeout applies to each
page of 1000 keys. If a page fails, the output is incomplete and the exit code
is not 0. See 'tenure help get' for STATE.

Owners in a fleet have the form REPLICA/ID. --owner matches a whole owner and
--replica matches all owners of a replica.

  tenure list --prefix tenant- --owner replica-7/1
  tenure list --prefix ledger/t/ --replica r1
`,
	prepare: prepareList,
}

// mostListed bounds --limit. It is no limit of the cluster: without the flag
// all is listed.
const mostListed = 1 << 30

func prepareList(c *call) action {
	prefix := c.text(flagRow{name: "prefix", value: "P", usage: "only keys with this prefix"}, nil)
	owner := c.text(flagRow{name: "owner", value: "O", usage: "only keys held by this owner"}, tenure.ValidateOwner)
	replica := c.text(flagRow{name: "replica", value: "NAME", usage: "only keys held by an owner NAME or NAME/..."}, tenure.ValidateOwner)
	limit := c.count("limit", "maximum number of keys (default all)", mostListed, 1, mostListed)
	where := c.place()
	return func(ctx context.Context) error {
		client, err := where.client()
		if err != nil {
			return err
		}
		defer client.Close()
		listing := tenure.Listing{Prefix: *prefix, Owner: *owner, Limit: tenure.MaxListing}
		var aligned columns
		printed := 0
		for more := true; more && printed < *limit; more = listing.Cursor != "" {
			if *replica == "" {
				listing.Limit = min(tenure.MaxListing, *limit-printed)
			}
			pageCtx, cancel := context.WithTimeout(ctx, *where.timeout)
			page, err := client.List(pageCtx, listing)
			cancel()
			if err != nil {
				return err
			}
			leases := slices.DeleteFunc(page.Leases, func(l httpapi.Lease) bool {
				return *replica != "" && !httpapi.HeldByReplica(l.Record, *replica)
			})
			leases = leases[:min(len(leases), *limit-printed)]
			printed, listing.Cursor = printed+len(leases), page.Cursor
			switch {
			case c.out.json():
				err = show(c.out, table{}, leases...)
			case len(leases) > 0 || page.Cursor == "":
				err = c.out.text(aligned.format(leaseTable(leases)))
			}
			if err != nil {
				return err
			}
		}
		if printed == 0 && strings.ContainsAny(*prefix, "*?[^%") {
			c.out.note("--prefix is literal text, not a pattern")
		}
		if printed == 0 && *owner != "" && !strings.Contains(*owner, "/") {
			c.out.note("no key has exactly this owner; for the keys of a replica, use --replica %s", input.ShellQuote(*owner))
		}
		return nil
	}
}
