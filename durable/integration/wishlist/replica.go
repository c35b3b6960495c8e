package main

import (
	"context"
	"database/sql"
	"net/http"

	"gorm.io/gorm"

	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/service"
	"example.com/tenure/sqlfence"
)

type server struct {
	orm   *gorm.DB
	seals *sqlfence.Table
}

// serve runs one replica until ctx is cancelled.
func (s *server) serve(ctx context.Context, options *service.Options) error {
	replica, err := service.Start(ctx, "wishlist", options)
	if err != nil {
		return err
	}
	defer replica.Close()
	users, err := service.Join(ctx, replica, fleet.Config[http.Handler]{Tenants: fleet.OnDemand(fleet.Demand{}), Open: s.open})
	if err != nil {
		return err
	}
	owned := users.Handle(fleet.PathValue("user"), func(w http.ResponseWriter, r *http.Request, router http.Handler) error {
		router.ServeHTTP(w, r)
		return nil
	})
	mux := http.NewServeMux()
	mux.Handle("/{user}", owned)
	mux.Handle("/{user}/", owned)
	return replica.Serve(ctx, mux)
}

// open locks out former owners, and only then loads the user's rows.
func (s *server) open(ctx context.Context, user string, lease *holder.Lease) (http.Handler, error) {
	fence, err := s.seals.Seal(ctx, lease)
	if err != nil {
		return nil, err
	}
	return load(s.orm.WithContext(ctx), user, fenced(s.orm, fence))
}

// fenced returns a replacement for orm.WithContext(ctx).Transaction(work).
func fenced(orm *gorm.DB, fence *sqlfence.Fence) func(context.Context, func(*gorm.DB) error) error {
	return func(ctx context.Context, work func(*gorm.DB) error) error {
		return fence.Tx(ctx, nil, func(tx *sql.Tx) error {
			session := orm.WithContext(ctx) // a copy, so orm itself keeps its pool
			session.Statement.ConnPool = tx
			return work(session)
		})
	}
}
