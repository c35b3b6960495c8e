package sqlfence_test

import (
	"context"
	"database/sql"
	"log"

	"example.com/tenure/lock"
	"example.com/tenure/sqlfence"
)

var (
	db    *sql.DB     // db is the program's own pool.
	locks *lock.Locks // locks comes from a replica of package embedded or service.
)

// This example numbers invoices under a lock. A service instead calls Seal in fleet.Config.Open,
// with the tenant's lease.
func Example() {
	seals, err := sqlfence.Open(context.Background(), db) // Call Open once per process.
	if err != nil {
		log.Fatal(err)
	}

	addInvoice := func(ctx context.Context) error {
		ctx, unlock, err := locks.Lock(ctx, "invoices")
		if err != nil {
			return err
		}
		defer unlock()
		fence, err := seals.Seal(ctx, lock.Lease(ctx)) // Former holders can no longer commit.
		if err != nil {
			return err
		}
		return fence.Tx(ctx, nil, func(tx *sql.Tx) error {
			_, err := tx.ExecContext(ctx, "INSERT INTO invoice SELECT count(*) + 1 FROM invoice")
			return err
		})
	}
	if err := addInvoice(context.Background()); err != nil {
		log.Print(err)
	}
}
