//go:build !lint

// Command notes is the first program of docs/guides/app.md. The build tag spares the linters
// minutes of analyzing the driver.
package main

import (
	"database/sql"
	"fmt"
	"net/http"

	"example.com/tenure/app"
	"example.com/tenure/fleet"
	_ "modernc.org/sqlite"
)

func main() {
	notes := app.New("notes", "sqlite", `CREATE TABLE note (text TEXT PRIMARY KEY)`)
	notes.StrictMigrations = true
	notes.DSNParams = "_time_format=sqlite"

	mux, user := http.NewServeMux(), fleet.PathValue("user")
	mux.Handle("PUT /{user}", notes.HandleCreate(user))
	mux.Handle("PUT /{user}/{text}", notes.Handle(user, add))
	mux.Handle("GET /{user}", notes.Handle(user, list))
	notes.Main(mux)
}

func add(w http.ResponseWriter, r *http.Request, t *app.Tenant) error {
	return t.Write(r.Context(), func(tx *sql.Tx) error {
		_, err := tx.Exec(`INSERT OR IGNORE INTO note (text) VALUES (?)`, r.PathValue("text"))
		return err
	})
}

func list(w http.ResponseWriter, r *http.Request, t *app.Tenant) error {
	var texts string
	err := t.Read(r.Context(), func(tx *sql.Tx) error {
		return tx.QueryRow(`SELECT json_group_array(text) FROM note`).Scan(&texts)
	})
	if err != nil {
		return err
	}
	w.Header().Set("Content-Type", "application/json")
	_, err = fmt.Fprintln(w, texts)
	return err
}
