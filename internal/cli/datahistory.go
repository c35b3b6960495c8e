package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"time"

	"example.com/tenure"
	"example.com/tenure/durable"
	"example.com/tenure/holder"
)

var bookmarkPattern = regexp.MustCompile(`^\d+-\d+$`)

// emptyBookmark is the state of a new key.
const emptyBookmark = "0-0"

// pointTime rounds up, so that the text selects the point when it is given to --at.
func pointTime(p durable.Point) string {
	return p.Time.Add(time.Millisecond - 1).Local().Format(historyLayout)
}

func describePoint(p durable.Point) string {
	return fmt.Sprintf("bookmark %s (%s)", p.Bookmark, pointTime(p))
}

func (d *dataCall) noteRange(ctx context.Context, store *durable.Store, key string) {
	if first, err := store.Earliest(ctx, key); err == nil {
		d.out.note("%s can be restored to %s and later states; --history lists them", nameCell(key), describePoint(first))
	} else if errors.Is(err, durable.ErrNoHistory) {
		d.out.note("%s records no history yet; set the retention again to start it", nameCell(key))
	}
}

func (d *dataCall) showHistory(ctx context.Context) error {
	store, _, err := d.openUsed(ctx, *d.store)
	if err != nil {
		return err
	}
	var (
		aligned columns
		points  []durable.Point
	)
	flush := func() error {
		defer func() { points = nil }()
		if d.out.json() || len(points) == 0 {
			return nil
		}
		t := table{heading: []string{"BOOKMARK", "TIME", "RESTORED"}}
		for _, p := range points {
			t.rows = append(t.rows, []string{p.Bookmark, pointTime(p), p.Restored})
		}
		return d.out.text(aligned.format(t))
	}
	for p, err := range store.History(ctx, d.args[0]) {
		if err == nil && d.out.json() {
			err = d.out.object(p)
		} else if err == nil {
			if points = append(points, p); len(points) == tenure.MaxListing {
				err = flush()
			}
		}
		if err != nil {
			return cmp.Or(flush(), err)
		}
	}
	return flush()
}

var (
	errCreatedLater = errors.New("the tenant was created after that time")
	errBeginsLater  = errors.New("its history begins later")
)

// target returns the state that a restore to at brings back.
func (d *dataCall) target(ctx context.Context, store *durable.Store, key string, at durable.Point) (durable.Point, error) {
	p, err := store.PointAt(ctx, key, at)
	err = d.explainDeleted(ctx, store, key, err)
	if !errors.Is(err, durable.ErrNoHistory) || at.Bookmark != "" {
		return p, err
	}
	switch first, firstErr := store.Earliest(ctx, key); {
	case firstErr != nil:
		return p, firstErr
	case first.Bookmark == emptyBookmark:
		return p, fmt.Errorf("%w, at %s", errCreatedLater, pointTime(first))
	case !*d.orEarliest:
		return p, fmt.Errorf("%w, with %s; add --or-earliest to restore that state", errBeginsLater, describePoint(first))
	default:
		return first, nil
	}
}

func (d *dataCall) restoreAt(ctx context.Context) error {
	key := d.args[0]
	store, id, err := d.openUsed(ctx, *d.store)
	if err != nil {
		return err
	}
	p, err := d.target(ctx, store, key, d.at)
	if err != nil {
		return fmt.Errorf("%s: %w", nameCell(key), err)
	}
	what := nameCell(key) + " to " + describePoint(p)
	if *d.dryRun {
		r := tenantResult{Key: key, Outcome: outcomePlanned, At: p}
		if err := findDueJobs(ctx, store, &r); err != nil {
			return err
		}
		d.printOutput(r)
		return d.did(r, "%s", describePlan(r))
	}
	return d.replace(ctx, store, id, key, func(lease *holder.Lease) (durable.KeyInfo, string, error) {
		info, err := d.restorePoint(ctx, store, key, lease, p)
		return info, "restored " + what, err
	})
}

// restorePoint also succeeds if the point has expired since it was selected.
func (d *dataCall) restorePoint(ctx context.Context, store *durable.Store, key string, lease *holder.Lease, p durable.Point) (durable.KeyInfo, error) {
	sealed, err := store.Seal(ctx, key, lease)
	if errors.Is(err, durable.ErrDamaged) || errors.Is(err, durable.ErrForgotten) {
		return store.RestoreAt(ctx, key, lease, p)
	} else if err != nil {
		return durable.KeyInfo{}, err
	}
	defer d.closeSealed(ctx, sealed)
	return sealed.RestoreAt(ctx, p)
}
