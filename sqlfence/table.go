package sqlfence

import (
	"context"
	"errors"
	"fmt"
	"time"

	"example.com/tenure"
)

// A TableOf is the table tenure_fence in one database. T is the transaction type of the program's
// database library, and O is the type of a transaction's options. Its methods are safe for
// concurrent use, and it does not need to be closed.
type TableOf[T, O any] struct {
	pool    pool[T, O]
	dialect *dialect
	options options
}

// An Option changes a default of [Open] or [OpenPgx].
type Option func(*options)

type options struct {
	idle time.Duration // 0 for the TTL of each lease
}

// IdleTimeout sets the time after which the server ends a transaction whose client is silent, so
// that a paused owner cannot block its successor. It must be from 100 ms to 24 hours, or 0 for the
// default, which is the lease's TTL. MySQL and MariaDB round it up to whole seconds.
//
// A statement may wait for a lock for half of that time. Otherwise, the transactions of a paused
// owner that queue for one row would time out one after the other. A stricter timeout of the
// connection stays in force.
func IdleTimeout(d time.Duration) Option {
	return func(o *options) { o.idle = d }
}

// open returns a table without its pool, which depends on the dialect.
func open[T, O any](ctx context.Context, db querier, with []Option) (*TableOf[T, O], error) {
	var o options
	for _, option := range with {
		option(&o)
	}
	if o.idle != 0 && (o.idle < tenure.MinTTL || o.idle > tenure.MaxTTL) {
		bound := fmt.Sprintf("from %v to %v, or 0 for the lease's TTL", tenure.MinTTL, tenure.MaxTTL)
		return nil, &tenure.InvalidError{Field: "IdleTimeout", Value: o.idle.String(), Bound: bound}
	}
	d, err := identify(ctx, db)
	if err != nil {
		return nil, err
	}
	if err := ensureTable(ctx, db, d); err != nil {
		return nil, err
	}
	return &TableOf[T, O]{dialect: d, options: o}, nil
}

// ensureTable looks for the table first, because even CREATE TABLE IF NOT EXISTS needs the right
// to create tables.
func ensureTable(ctx context.Context, db querier, d *dialect) error {
	var layout string
	if err := db.queryRow(ctx, d.describe).Scan(&layout); err != nil {
		return fmt.Errorf("look for the table tenure_fence: %w", err)
	}
	if layout == "" {
		// On PostgreSQL, this fails if another replica creates the table at the same time.
		createErr := db.exec(ctx, d.create)
		err := db.queryRow(ctx, d.describe).Scan(&layout)
		err = errors.Join(createErr, err)
		if layout == "" && err != nil {
			return fmt.Errorf("create the table tenure_fence: %w; if this user may not create tables, run %q in a migration, and grant SELECT, INSERT and UPDATE", err, d.create)
		}
	}
	if layout != d.layout {
		value := fmt.Sprintf(`tenure_fence, whose column "name" has the type %q`, layout)
		return &tenure.InvalidError{Field: "table", Value: value, Bound: fmt.Sprintf("created with %q", d.create)}
	}
	return nil
}
