package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/holder"
	"example.com/tenure/internal/input"
)

func (d *dataCall) keepDeleted(ctx context.Context) (err error) {
	var period time.Duration
	if len(d.args) > 0 {
		if period, err = d.parsePeriod("period", d.args[0]); err != nil {
			return err
		}
	}
	store, id, err := d.openUsed(ctx, *d.store)
	if err != nil {
		return err
	}
	if period != 0 {
		err := d.changeSetting(ctx, store, id, period > 0, func(cluster durable.Cluster, fleet string) error {
			return store.SetKeepDeleted(ctx, cluster, fleet, max(period, 0))
		})
		if err != nil {
			return err
		}
		d.out.note("this applies to later deletions; 'tenure data deleted' lists the copies that are already kept")
	}
	settings, err := store.Settings(ctx)
	if err != nil {
		return err
	}
	return d.did(settings, "keep-deleted: %s", describeRetention(settings.KeepDeleted))
}

func deletionTime(t time.Time) string { return t.Local().Format(historyLayout) }

func (d *dataCall) listDeleted(ctx context.Context) error {
	store, _, err := d.openUsed(ctx, *d.store)
	if err != nil {
		return err
	}
	var copies []durable.Deletion
	if len(d.args) > 0 {
		copies, err = store.Deleted(ctx, d.args[0])
	} else {
		err = store.ListDeleted(ctx, func(c durable.Deletion) { copies = append(copies, c) })
	}
	slices.SortFunc(copies, func(a, b durable.Deletion) int {
		return cmp.Or(cmp.Compare(a.Key, b.Key), cmp.Compare(b.Epoch, a.Epoch))
	})
	t := table{heading: []string{"KEY", "DELETED", "EXPIRES", "BYTES"}}
	for _, c := range copies {
		t.rows = append(t.rows, []string{nameCell(c.Key), deletionTime(c.Time), deletionTime(c.Expires), fmt.Sprint(c.Bytes)})
		if d.out.json() {
			err = cmp.Or(d.out.object(c), err)
		}
	}
	if d.out.json() {
		return err
	}
	return cmp.Or(d.out.text(new(columns).format(t)), err)
}

func (d *dataCall) undelete(ctx context.Context) error {
	key := d.args[0]
	if d.at.Bookmark != "" {
		return d.refuse("--at", invalid("at", d.at.Bookmark, "a time, because a deleted tenant has no history"))
	}
	store, id, err := d.openUsed(ctx, *d.store)
	if err != nil {
		return err
	}
	from := store
	if *d.from != "" {
		if from, _, err = d.openUsed(ctx, *d.from); err != nil {
			return err
		}
	}
	// Every check comes before the lease, which would be taken from a tenant of the same name.
	chosen, err := d.chooseCopy(ctx, from, key)
	if err != nil {
		return err
	}
	if inUse, err := store.Exists(ctx, key); err != nil {
		return err
	} else if inUse {
		return fmt.Errorf("%s: %w. If an interrupted undelete has brought it back, 'tenure data wake' finds its jobs. Otherwise delete that tenant first, and to undo the earlier deletion, run: tenure data undelete --at %s%s -- %s",
			nameCell(key), durable.ErrInUse, input.ShellQuote(chosen.Time.Format(time.RFC3339Nano)), d.repeated, input.ShellQuote(key))
	}
	if chosen.Damaged {
		d.warn("the tenant was damaged when it was deleted, so the copy lacks its last writes")
	}
	return d.replace(ctx, store, id, key, func(lease *holder.Lease) (durable.KeyInfo, string, error) {
		info, err := store.Undelete(ctx, key, lease, from, chosen.Epoch)
		return info, fmt.Sprintf("undeleted %s as of its deletion at %s", nameCell(key), deletionTime(chosen.Time)), err
	})
}

// chooseCopy returns the copy of the last deletion, or of the first one since --at.
func (d *dataCall) chooseCopy(ctx context.Context, store *durable.Store, key string) (durable.Deletion, error) {
	copies, err := store.Deleted(ctx, key)
	if err != nil {
		return durable.Deletion{}, err
	}
	if len(copies) == 0 {
		return durable.Deletion{}, fmt.Errorf("%s: %w; see 'tenure data deleted' and 'tenure data keep-deleted'", nameCell(key), durable.ErrNotKept)
	}
	if d.at.Time.IsZero() {
		if len(copies) > 1 {
			d.out.note("%s was deleted %d times; this is its last state, and --at selects an earlier one", nameCell(key), len(copies))
		}
		return copies[0], nil
	}
	for _, c := range slices.Backward(copies) {
		if !c.Time.Before(d.at.Time) {
			return c, nil
		}
	}
	return durable.Deletion{}, fmt.Errorf("%s was last deleted at %s, which is before --at", nameCell(key), deletionTime(copies[0].Time))
}

// explainDeleted adds the way back to the error of a key that has been deleted.
func (d *dataCall) explainDeleted(ctx context.Context, store *durable.Store, key string, err error) error {
	if !errors.Is(err, durable.ErrNotFound) {
		return err
	}
	copies, _ := store.Deleted(ctx, key) // without them, err is all that is known
	if len(copies) == 0 {
		return err
	}
	return fmt.Errorf("%w, because it was deleted at %s; to undo that, run: tenure data undelete%s -- %s", err, deletionTime(copies[0].Time), d.repeated, input.ShellQuote(key))
}

func (d *dataCall) purge(ctx context.Context) error {
	key := d.args[0]
	store, _, err := d.openUsed(ctx, *d.store)
	if err != nil {
		return err
	}
	purged, err := store.Purge(ctx, key)
	if err != nil {
		return err
	}
	if exists, _ := store.Exists(ctx, key); exists { // this only adds a warning
		d.warn(nameCell(key) + " is in use, and purge does not delete a tenant; run 'tenure fleet NAME delete' first")
	}
	result := struct {
		Key    string `json:"key"`
		Purged int    `json:"purged"`
	}{key, purged}
	return d.did(result, "purged the kept copies of %s: %d", nameCell(key), purged)
}
