package main

import (
	"context"
	"fmt"
	"log"
	"net/http"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
)

const maxNameBytes = 128

// handleSignUp needs no lease: it never touches a seal or an entry.
func (db database) handleSignUp(w http.ResponseWriter, r *http.Request) {
	name := r.PathValue("tenant")
	if len(name) > maxNameBytes || tenure.ValidateKey(name) != nil {
		http.Error(w, fmt.Sprintf("invalid tenant %.40q: must be at most %d bytes of UTF-8 without control characters", name, maxNameBytes), http.StatusBadRequest)
		return
	}
	if err := db.signUp(r.Context(), name); err != nil {
		log.Printf("sign up %q: %v", name, err)
		http.Error(w, "sign-up failed; retry", http.StatusServiceUnavailable)
		return
	}
	w.WriteHeader(http.StatusNoContent)
}

func (db database) signUp(ctx context.Context, tenant string) error {
	_, err := db.Exec(ctx, `INSERT INTO tenant (name) VALUES ($1) ON CONFLICT (name) DO UPDATE SET deleted = false`, tenant)
	return err
}

// accountExists lets the fleet reject unknown names without taking a lease.
func (db database) accountExists(ctx context.Context, tenant string) (exists bool, err error) {
	err = db.QueryRow(ctx, `SELECT EXISTS (SELECT FROM tenant WHERE name = $1 AND NOT deleted)`, tenant).Scan(&exists)
	return exists, err
}

// openAccount checks the account again after sealing, when no earlier deletion can
// still arrive.
func (db database) openAccount(ctx context.Context, tenant string, lease *holder.Lease) (*ledger, error) {
	if err := db.seal(ctx, tenant, lease.Epoch()); err != nil {
		return nil, err
	}
	if exists, err := db.accountExists(ctx, tenant); err != nil {
		return nil, err
	} else if !exists {
		return nil, fleet.ErrNoTenant
	}
	if err := db.deleteErased(ctx, tenant); err != nil { // a deletion may have crashed halfway
		return nil, err
	}
	return db.load(ctx, tenant, lease)
}

func (db database) eraseAccount(ctx context.Context, tenant string, lease *holder.Lease) error {
	if err := db.markErased(ctx, tenant, lease.Epoch()); err != nil {
		return err
	}
	return db.deleteErased(ctx, tenant)
}

// markErased raises the seal, closes the account and declares its entries dead in one
// statement, so a crash leaves the tenant whole or empty.
func (db database) markErased(ctx context.Context, tenant string, epoch uint64) error {
	marked, err := db.Exec(ctx, `
		INSERT INTO tenant (name, epoch, erased_below, deleted) VALUES ($1, $2, $2, true)
		ON CONFLICT (name) DO UPDATE SET epoch = $2, erased_below = $2, deleted = true WHERE tenant.epoch < $2`, tenant, epoch)
	if err == nil && marked.RowsAffected() == 0 {
		err = fmt.Errorf("erase tenant %q: it already has epoch %d or higher", tenant, epoch)
	}
	return err
}

// deleteErased is safe at any time: a new account of that name has higher epochs.
func (db database) deleteErased(ctx context.Context, tenant string) error {
	_, err := db.Exec(ctx, `DELETE FROM entry WHERE tenant = $1 AND epoch < (SELECT erased_below FROM tenant WHERE name = $1)`, tenant)
	return err
}
