// Command sqlite is an expense tracker in which each tenant has its own SQLite database.
package main

import (
	"context"
	"errors"
	"flag"
	"log"
	"net/http"
	"path/filepath"

	"example.com/tenure/durable/sqlitedb"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/service"
)

func main() {
	ctx, options := service.SignalContext(), service.Parse()
	if flag.NArg() > 0 { // the argument is not shown, because it may be a URL with a password
		log.Fatal("unexpected argument, after which flags would be ignored; see --help")
	}
	options.Schemes = schemes
	if err := run(ctx, options); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, options *service.Options) error {
	r, err := service.Start(ctx, "expenses", options)
	if err != nil {
		return err
	}
	defer r.Close()
	store, err := sqlitedb.New(r.Store(), sqlitedb.Config{Dir: filepath.Join(r.Options().Data, "sqlite-"+r.Options().ID)})
	if err != nil {
		return err
	}
	defer store.Close()

	f, err := service.Join(ctx, r, fleet.Config[*tenant]{
		Tenants: fleet.OnDemand(fleet.Demand{MaxOpen: 5000}),
		Open: func(ctx context.Context, name string, lease *holder.Lease) (*tenant, error) {
			file, err := store.Open(ctx, name, lease, sqlitedb.Options{Create: true})
			if err != nil {
				return nil, err
			}
			return connect(ctx, file)
		},
		Sync:  func(t *tenant, ctx context.Context) error { return t.file.Sync(ctx) },
		Close: func(t *tenant) error { return errors.Join(t.db.Close(), t.file.Close()) },
		Warm:  store.Warm,
		Erase: store.Erase,
	})
	if err != nil {
		return err
	}

	mux, name := http.NewServeMux(), fleet.PathValue("tenant")
	mux.Handle("PUT /expenses/{tenant}/{id}", f.Handle(name, putExpense))
	mux.Handle("GET /expenses/{tenant}", f.Handle(name, report))
	mux.Handle("DELETE /expenses/{tenant}", f.HandleDelete(name))
	return r.Serve(ctx, mux)
}
