// Command wishlist is a service on GORM and PostgreSQL that caches each user's wishes in the memory
// of one replica. Package sqlfence keeps a former owner from writing.
//
//	POST /USER/WISH   adds a wish
//	GET /USER         returns the wishes, one per line
//
// The router in wishes.go knows nothing of Tenure. replica.go has the code that Tenure adds, and
// docs/guides/service.md explains it.
package main

import (
	"context"
	"flag"
	"log"

	"gorm.io/driver/postgres"
	"gorm.io/gorm"

	"example.com/tenure/durable"
	store "example.com/tenure/durable/remote/postgres"
	"example.com/tenure/service"
	"example.com/tenure/sqlfence"
)

func main() {
	url := flag.String("db", "", "PostgreSQL `URL` of the service's tables")
	options := service.Parse()
	options.Schemes = durable.Schemes{"postgres": store.Open}
	if *url == "" || flag.NArg() > 0 {
		log.Fatal("set --db, and no arguments; see --help")
	}
	if err := run(service.SignalContext(), *url, options); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, url string, options *service.Options) error {
	orm, err := gorm.Open(postgres.Open(url))
	if err != nil {
		return err
	}
	db, err := orm.DB()
	if err != nil {
		return err
	}
	defer db.Close()
	db.SetMaxOpenConns(16)
	db.SetMaxIdleConns(16)
	if err := migrate(orm.WithContext(ctx)); err != nil {
		return err
	}
	seals, err := sqlfence.Open(ctx, db)
	if err != nil {
		return err
	}
	s := &server{orm: orm, seals: seals}
	return s.serve(ctx, options)
}
