package integration

import (
	"crypto/rand"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/durable/internal/scenario"
	"example.com/tenure/durable/s3store"
)

// recipe returns the documented SQL statement that follows the comment.
func recipe(t *testing.T, comment string) string {
	t.Helper()
	page, err := os.ReadFile("../../docs/guides/fencing.md")
	must(t, err)
	_, rest, found := strings.Cut(string(page), "\n-- "+comment)
	if !found {
		t.Fatalf("the page has no statement %q", comment)
	}
	statement, _, _ := strings.Cut(rest, ";\n")
	return "--" + statement
}

func wantRows(t *testing.T, db *sql.DB, want int64, comment string, args ...any) {
	t.Helper()
	if got := exec(t, db, recipe(t, comment), args...); got != want {
		t.Errorf("%s %v: %d rows, want %d", comment, args, got, want)
	}
}

func awaitTrue(t *testing.T, db *sql.DB, query string) {
	t.Helper()
	for done, deadline := false, time.Now().Add(time.Minute); !done; time.Sleep(10 * time.Millisecond) {
		must(t, db.QueryRow(query).Scan(&done))
		if time.Now().After(deadline) {
			t.Fatalf("still false: %s", query)
		}
	}
}

func TestRecipeOneRow(t *testing.T) {
	db := newSchema(t, "")
	exec(t, db, recipe(t, "The state"))
	exec(t, db, `INSERT INTO state VALUES ('k', 0, 'imported')`)
	takeOver := func(epoch, forgotten int, want string) {
		t.Helper()
		rows, err := db.Query(recipe(t, "Seal the row"), "k", epoch, forgotten)
		must(t, err)
		defer rows.Close()
		if rows.Next() {
			t.Fatal("the seal returns data, so a paused client could keep the row locked")
		}
		var got []byte
		if err := db.QueryRow(recipe(t, "Read the row"), "k", epoch).Scan(&got); err != nil || string(got) != want {
			t.Errorf("epoch %d read %q, %v; want %q", epoch, got, err, want)
		}
	}
	takeOver(5, 0, "imported")
	wantRows(t, db, 1, "Write the row", "k", 5, []byte("first"), 0)
	wantRows(t, db, 1, "Write the row", "k", 5, []byte("second"), 1)
	wantRows(t, db, 0, "Write the row", "k", 5, []byte("first"), 0) // a delayed duplicate
	takeOver(8, 0, "second")
	wantRows(t, db, 0, "Write the row", "k", 5, []byte("late"), 2)
	wantRows(t, db, 0, "Seal the row", "k", 7, 0)
	takeOver(9, 8, "")
}

// The successor seals while a write is uncommitted, and must read that write.
func TestRecipeManyRows(t *testing.T) {
	for _, isolation := range []string{"read%20committed", "repeatable%20read", "serializable"} {
		t.Run(isolation, func(t *testing.T) {
			db := newSchema(t, "&default_transaction_isolation="+isolation)
			exec(t, db, recipe(t, "The seals"))
			exec(t, db, recipe(t, "The entries"))
			wantRows(t, db, 1, "Seal the key", "k", 5)
			tx, err := db.Begin()
			must(t, err)
			defer tx.Rollback()
			_, err = tx.Exec(recipe(t, "Write an entry"), "k", 5, 1, "a", "acknowledged")
			must(t, err)
			seal, sealed := recipe(t, "Seal the key"), make(chan error, 1)
			go func() {
				_, err := db.Exec(seal, "k", 8)
				sealed <- err
			}()
			awaitTrue(t, db, `SELECT count(*) > 0 FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query LIKE '%INTO seal%'`)
			must(t, tx.Commit())
			must(t, <-sealed)
			wantRows(t, db, 1, "Read the entries", "k")
			wantRows(t, db, 0, "Write an entry", "k", 5, 2, "b", "late")
			wantRows(t, db, 0, "Seal the key", "k", 7)
		})
	}
}

// Each tenure seals, removes the dead entries and reads, as the recipe says.
func TestRecipeDeletion(t *testing.T) {
	db := newSchema(t, "")
	exec(t, db, recipe(t, "The seals"))
	exec(t, db, recipe(t, "The entries"))
	takeOver := func(epoch, forgotten int, entries int64) {
		t.Helper()
		wantRows(t, db, 1, "Seal the key", "k", epoch)
		exec(t, db, recipe(t, "Delete erased"), "k")
		exec(t, db, recipe(t, "Adopt imported"), "k", epoch)
		exec(t, db, recipe(t, "Delete forgotten"), "k", epoch, forgotten)
		wantRows(t, db, entries, "Read the entries", "k")
	}
	exec(t, db, `INSERT INTO entry VALUES ('k', 1, 0, 'a', 'imported')`)
	takeOver(3, 0, 1)
	takeOver(5, 3, 0)
	wantRows(t, db, 1, "Write an entry", "k", 5, 1, "b", "erased")

	wantRows(t, db, 1, "Erase the key", "k", 6) // this owner stops before it deletes the entries
	wantRows(t, db, 0, "Write an entry", "k", 5, 2, "c", "late")
	takeOver(7, 3, 0)
	wantRows(t, db, 1, "Write an entry", "k", 7, 1, "d", "of a new tenant")
	wantRows(t, db, 0, "Delete erased", "k") // that owner resumes
	wantRows(t, db, 0, "Erase the key", "k", 6)
	takeOver(8, 3, 1)
}

// A delayed PUT arrives after the data has gone from "closed" to "open" and back.
// Only the revision keeps it from overwriting the acknowledged value.
func TestRecipeOneObject(t *testing.T) {
	b := s3store.New(s3Client(t), bucket, rand.Text()) // Swap is a plain conditional PUT
	for increment, want := range []error{nil, durable.ErrConflict} {
		id, etags := scenario.ID(rand.Text()), []string{""}
		put := func(n int, data string) error {
			etag, err := b.Swap(t.Context(), id, etags[n], fmt.Appendf(nil, "{5, %d, %s}", n*increment, data))
			etags = append(etags, etag)
			return err
		}
		must(t, errors.Join(put(0, "closed"), put(1, "open"), put(2, "closed")))
		if err := put(1, "open"); !errors.Is(err, want) {
			t.Errorf("with the revision rising by %d, the delayed PUT got %v, want %v", increment, err, want)
		}
	}
}
