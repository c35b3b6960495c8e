// Command wishlist is a service on GORM and PostgreSQL that caches each user's wishes in the memory
// of one replica. Package sqlfence keeps a former owner from writing.
//
//	POST /USER/WISH   adds a wish
//	GET /USER         returns the wishes, one per line
//
// The router in wishes.go knows nothing of Tenure. replica.go has the code that Tenure adds, and
// docs/guides/service.md explains it. With --read-db, the service's own pool may only read, so a
// write outside the fence fails immediately.
package main

import (
	"context"
	"database/sql"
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
	readURL := flag.String("read-db", "", "`URL` of the same database for a role that may only read, used outside fenced transactions (default: --db)")
	options := service.Parse()
	options.Schemes = durable.Schemes{"postgres": store.Open, "postgresql": store.Open}
	if *url == "" || flag.NArg() > 0 {
		log.Fatal("set --db, and no arguments; see --help")
	}
	if err := run(service.SignalContext(), *url, *readURL, options); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, url, readURL string, options *service.Options) error {
	orm, db, err := connect(url)
	if err != nil {
		return err
	}
	defer db.Close()
	if err := migrate(orm.WithContext(ctx)); err != nil {
		return err
	}
	seals, err := sqlfence.Open(ctx, db)
	if err != nil {
		return err
	}
	if readURL != "" { // From here on, only the fence has the pool that may write.
		var reader *sql.DB
		orm, reader, err = connect(readURL)
		if err != nil {
			return err
		}
		defer reader.Close()
	}
	s := &server{orm: orm, seals: seals}
	return s.serve(ctx, options)
}

func connect(url string) (*gorm.DB, *sql.DB, error) {
	orm, err := gorm.Open(postgres.Open(url))
	if err != nil {
		return nil, nil, err
	}
	db, err := orm.DB()
	if err != nil {
		return nil, nil, err
	}
	db.SetMaxOpenConns(16)
	db.SetMaxIdleConns(16)
	return orm, db, nil
}
