package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"example.com/tenure/fleet"
	"example.com/tenure/holder"
)

// A database has the ledgers of all tenants.
type database struct{ *pgxpool.Pool }

// A ledger is a tenant's. The replica that serves the tenant has all of it in
// memory: it reads without asking the database.
type ledger struct {
	db     database
	ctx    context.Context // ends with the lease
	tenant string
	epoch  uint64

	mu      sync.Mutex
	entries []entry
}

type entry struct {
	Seq  uint64 `json:"seq"`
	ID   string `json:"id"`
	Text string `json:"text"`
}

// tenants lists all tenants.
func (db database) tenants(ctx context.Context) ([]fleet.Tenant, error) {
	rows, _ := db.Query(ctx, `SELECT name FROM tenant`) // CollectRows has the error
	return pgx.CollectRows(rows, func(row pgx.CollectableRow) (t fleet.Tenant, err error) {
		return t, row.Scan(&t.Name)
	})
}

// open seals every epoch below the lease's, and only then reads: nobody else
// writes from then on.
func (db database) open(ctx context.Context, tenant string, lease *holder.Lease) (*ledger, error) {
	if err := db.seal(ctx, tenant, lease.Epoch()); err != nil {
		return nil, err
	}
	return db.load(ctx, tenant, lease)
}

func (db database) seal(ctx context.Context, tenant string, epoch uint64) error {
	sealed, err := db.Exec(ctx, `UPDATE tenant SET epoch = $2 WHERE name = $1 AND epoch < $2`, tenant, epoch)
	if err == nil && sealed.RowsAffected() == 0 {
		err = fmt.Errorf("seal tenant %q: it is missing, or already has epoch %d or higher", tenant, epoch)
	}
	return err
}

// load reads the ledger of a tenant that this lease has sealed.
func (db database) load(ctx context.Context, tenant string, lease *holder.Lease) (l *ledger, err error) {
	l = &ledger{db: db, ctx: lease.Context(), tenant: tenant, epoch: lease.Epoch()}
	// Entries of epoch 0 are older than any tenure: they are this one's from now on.
	if _, err := db.Exec(ctx, `UPDATE entry SET epoch = $2 WHERE tenant = $1 AND epoch = 0`, tenant, l.epoch); err != nil {
		return nil, err
	}
	// What was declared dead (tenure forget) stays dead.
	if _, err := db.Exec(ctx, `DELETE FROM entry WHERE tenant = $1 AND epoch <= $2`, tenant, lease.ForgottenAtEpoch()); err != nil {
		return nil, err
	}
	rows, _ := db.Query(ctx, `SELECT seq, id, text FROM entry WHERE tenant = $1 ORDER BY seq`, tenant)
	l.entries, err = pgx.CollectRows(rows, pgx.RowToStructByPos[entry])
	return l, err
}

// append writes under the ledger's epoch. The database refuses it once another
// epoch has begun, however late the write arrives.
func (l *ledger) append(id, text string) (entry, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if i := slices.IndexFunc(l.entries, func(e entry) bool { return e.ID == id }); i >= 0 {
		return l.entries[i], nil // a repeated request
	}
	e := entry{Seq: uint64(len(l.entries)) + 1, ID: id, Text: text}
	// Not under the request's context: a client that hangs up would leave the outcome unknown.
	written, err := l.db.Exec(l.ctx, `
		INSERT INTO entry (tenant, seq, epoch, id, text)
		SELECT name, $3, epoch, $4, $5 FROM tenant WHERE name = $1 AND epoch = $2 FOR SHARE`, l.tenant, l.epoch, e.Seq, id, text)
	if err == nil && written.RowsAffected() == 0 {
		err = errors.New("another replica has taken over")
	}
	if err != nil { // it may be there or not: the ledger has to be read again
		return e, fmt.Errorf("%s: %w: %w", l.tenant, fleet.ErrBroken, err)
	}
	l.entries = append(l.entries, e)
	return e, nil
}

// all returns the entries.
func (l *ledger) all() []entry {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clip(l.entries)
}
