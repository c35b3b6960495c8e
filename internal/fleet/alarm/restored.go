package alarm

import (
	"context"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/keys"
	"example.com/tenure/internal/fleet/keyspace"
)

// DropRestored removes the hints of deleted tenants that a restored cluster has brought back.
// Those hints are free. A tenant that is created again writes its own, which are held.
func DropRestored(ctx context.Context, c Cluster, fleet keys.Fleet, deleted func(ctx context.Context, tenant string) (bool, error)) error {
	restored := make(map[string][]string)
	err := keyspace.Each(ctx, c, fleet.Prefix(keys.Alarm), func(v tenure.View) {
		if _, tenant, ok := parseHint(v.Record.Key); ok && !v.Record.Held {
			restored[tenant] = append(restored[tenant], v.Record.Key)
		}
	})
	if err != nil {
		return err
	}
	for tenant, hints := range restored {
		gone, err := deleted(ctx, tenant)
		if gone {
			err = keyspace.Unmark(ctx, c, string(fleet), hints...)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
