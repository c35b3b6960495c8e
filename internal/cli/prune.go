package cli

import (
	"context"

	"example.com/tenure"
	"example.com/tenure/internal/httpapi"
)

var pruneVerb = verb{
	name:    "prune",
	summary: "remove the records of free and expired keys with a prefix",
	help: `
Epochs keep rising, and the keys of fleets are kept. To protect stored data,
prune skips forgotten keys and stops the forgotten floor permanently. Use
--no-data to avoid both if no key with the prefix has stored data.

An interrupted prune can be repeated. The cluster must be finalized.

  tenure prune jobs/ --dry-run
  tenure prune jobs/ --no-data
`,
	prepare: func(c *call) action {
		prefix := c.operand("PREFIX", func(prefix string) error { return tenure.PruneRequest{Prefix: prefix}.Validate() })
		dryRun := c.toggle("dry-run", "count the records and change nothing")
		noData := c.toggle("no-data", "declare that no key with the prefix has stored data")
		return c.place().asks(func(ctx context.Context, client *httpapi.Client) error {
			r, err := client.Prune(ctx, tenure.PruneRequest{Prefix: prefix.value, DryRun: *dryRun, NoData: *noData})
			if err != nil {
				return err
			}
			did := "pruned"
			if *dryRun {
				did = "would prune"
			}
			return c.did(r, "%s: %d; kept: %d held, %d forgotten, %d in fleets", did, r.Pruned, r.Held, r.Forgotten, r.Fleet)
		})
	},
}
