package sqlfence_test

import (
	"context"
	"database/sql"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/lock"
	"example.com/tenure/sqlfence"
)

// This file runs the code of the README and the guides.

func addItem(ctx context.Context, db *sql.DB, lease *holder.Lease) error {
	seals, err := sqlfence.Open(ctx, db) // once per process
	if err != nil {
		return err
	}
	fence, err := seals.Seal(ctx, lease) // once per lease, before you read
	if err != nil {
		return err
	}
	return fence.Tx(ctx, nil, func(tx *sql.Tx) error {
		_, err := tx.ExecContext(ctx, "INSERT INTO item VALUES (1)")
		return err
	})
}

func addItemWithPgx(ctx context.Context, pool *pgxpool.Pool, lease *holder.Lease) error {
	seals, err := sqlfence.OpenPgx(ctx, pool)
	if err != nil {
		return err
	}
	fence, err := seals.Seal(ctx, lease) // a *sqlfence.FenceOf[pgx.Tx, pgx.TxOptions]
	if err != nil {
		return err
	}
	return fence.Tx(ctx, pgx.TxOptions{}, func(tx pgx.Tx) error {
		_, err := tx.Exec(ctx, "INSERT INTO item VALUES (1)")
		return err
	})
}

func addInvoice(ctx context.Context, locks *lock.Locks, seals *sqlfence.Table) error {
	ctx, unlock, err := locks.Lock(ctx, "invoices") // waits for its turn
	if err != nil {
		return err
	}
	defer unlock()
	fence, err := seals.Seal(ctx, lock.Lease(ctx)) // locks out former holders
	if err != nil {
		return err
	}
	return fence.Tx(ctx, nil, func(tx *sql.Tx) error {
		_, err := tx.ExecContext(ctx, "INSERT INTO invoice SELECT count(*) + 1 FROM invoice")
		return err
	})
}

func TestGuideWithALease(t *testing.T) {
	each(t, all, func(s *site) {
		if s.library == "pgxpool" {
			must(s, addItemWithPgx(s.Context(), s.pgxPool(), s.acquire("k")))
		} else {
			must(s, addItem(s.Context(), s.db(), s.acquire("k")))
		}
		s.wantItems(1)
	})
}

func TestGuideWithALock(t *testing.T) {
	each(t, perServer, func(s *site) {
		s.exec("CREATE TABLE invoice (n bigint PRIMARY KEY)")
		seals, err := sqlfence.Open(s.Context(), s.db())
		must(s, err)
		var results []<-chan error
		for range 8 {
			locks := lock.New(s.holder())
			results = append(results, start(func() error { return addInvoice(s.Context(), locks, seals) }))
		}
		for _, result := range results {
			must(s, <-result)
		}
		if last := s.number("SELECT max(n) FROM invoice"); last != 8 {
			s.Errorf("the last invoice is %d, want 8", last)
		}
		s.wantError(errorOf(seals.Seal(s.Context(), lock.Lease(s.Context()))), tenure.ErrInvalid, "lease nil")
	})
}

func TestFleetReopensAlthoughTheErrorIsDropped(t *testing.T) {
	t.Parallel()
	type cache struct {
		*owner
		items int
	}
	for name, config := range map[string]fleet.Config[*cache]{"fixed": {Tenants: fleet.Fixed("a")}, "on demand": {Tenants: fleet.OnDemand(fleet.Demand{})}} {
		t.Run(name, func(t *testing.T) {
			each(t, perServer, func(s *site) {
				onCommit := s.interceptCommits()
				seals := s.open()
				tenants, err := fleet.Join(s.Context(), fleet.Config[*cache]{
					Name: "f", Replica: "r", Cluster: s.cluster, Tenants: config.Tenants,
					Open: func(ctx context.Context, _ string, lease *holder.Lease) (*cache, error) {
						o, err := seals.seal(ctx, lease)
						return &cache{o, s.number("SELECT count(*) FROM item")}, err
					},
				})
				must(s, err)
				defer tenants.Close()
				handler := tenants.Handle(func(*http.Request) string { return "a" }, func(w http.ResponseWriter, r *http.Request, c *cache) error {
					if c.tx(r.Context(), sql.TxOptions{}, insert(1)) == nil {
						c.items++
					}
					fmt.Fprint(w, c.items)
					return nil
				})
				post := func(status, items int) {
					response := httptest.NewRecorder()
					handler.ServeHTTP(response, httptest.NewRequest("POST", "/", nil))
					if response.Code != status || status == http.StatusOK && response.Body.String() != fmt.Sprint(items) {
						s.Fatalf("write %d got %d %s, want %d", items, response.Code, response.Body, status)
					}
				}
				post(http.StatusOK, 1)
				for items := 2; items < 8; items += 2 {
					onCommit(loseResponse)
					post(http.StatusServiceUnavailable, items)
					post(http.StatusOK, items+1)
				}
			})
		})
	}
}
