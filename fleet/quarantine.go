package fleet

import (
	"context"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/keys"
	"example.com/tenure/internal/fleet/keyspace"
	"example.com/tenure/internal/fleet/state"
)

// Unquarantine lets a fleet open a quarantined tenant immediately. One more crash
// quarantines it again. A tenant that is not quarantined is no error.
func Unquarantine(ctx context.Context, c Cluster, fleet, tenant string) error {
	if err := validateName("name", fleet, 64); err != nil {
		return err
	}
	// A trial key records a call that may crash its replica. This table has no members, so the trials of
	// running replicas count as crashes too.
	t := state.NewTable(fleet)
	if err := keyspace.Each(ctx, c, t.Prefix(keys.Trial), func(v tenure.View) { t.Put(v.Record, time.Time{}) }); err != nil {
		return err
	}
	s := t.Suspicion(tenant)
	if s.Until.IsZero() {
		return nil
	}
	released := keyspace.Note{Store: c, Fleet: fleet, Key: state.CallTrial(t.Keys, state.Operator, tenant, s.Call, state.TrialsOf(s.Call)-1, time.Now())}
	if err := released.Write(ctx); err != nil {
		return err
	}
	return s.Clear(ctx, c, fleet)
}
