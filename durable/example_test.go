package durable_test

import (
	"context"
	"database/sql"
	"fmt"
	"io"
	"log"
	"os"
	"strings"

	"example.com/tenure/durable"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
)

func addItem(ctx context.Context, store *durable.Store, lease *holder.Lease, item string) error {
	var list strings.Builder // the state
	log, err := store.Open(ctx, lease.Key(), lease, durable.Options{
		Create:   true,
		Apply:    func(_ uint64, record []byte) error { _, err := list.Write(record); return err },
		Restore:  func(r io.Reader) error { _, err := io.Copy(&list, r); return err },
		Snapshot: func() (io.Reader, error) { return strings.NewReader(list.String()), nil },
	})
	if err != nil {
		return err
	}
	defer log.Close()
	if _, err := log.Append(ctx, []byte(item+";")); err != nil {
		return err
	}
	return log.Read(ctx, func(seq uint64) error {
		_, err := fmt.Println(seq, list.String())
		return err
	})
}

// Each tenure continues the log of the previous one.
func Example() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "durable-")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	store := durable.New(durable.Dir(dir))
	h, err := holder.New(holder.Config{Store: holdertest.NewStore(nil), Replica: "r1"})
	if err != nil {
		log.Fatal(err)
	}
	defer h.Close(ctx)
	for _, item := range []string{"milk", "bread"} {
		lease, err := h.Acquire(ctx, "lists/ann")
		if err != nil {
			log.Fatal(err)
		}
		if err := addItem(ctx, store, lease, item); err != nil {
			log.Fatal(err)
		}
		if err := lease.Release(ctx); err != nil {
			log.Fatal(err)
		}
	}
	// Output:
	// 1 milk;
	// 2 milk;bread;
}

// The program must import a driver, here github.com/jackc/pgx/v5/stdlib.
func ExamplePostgresIn() {
	db, err := sql.Open("pgx", os.Getenv("DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}
	db.SetMaxOpenConns(16)
	db.SetMaxIdleConns(16)
	backend := durable.PostgresIn(db, "notes")
	if err := durable.Probe(context.Background(), backend); err != nil {
		log.Fatal(err)
	}
}
