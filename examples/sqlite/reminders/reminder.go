package main

import (
	"context"
	"database/sql"
	"fmt"
	"log"
	"net/http"
	"time"
	"unicode/utf8"

	"example.com/tenure/app"
)

// add is idempotent, so a client can repeat it after a 503.
func add(w http.ResponseWriter, r *http.Request, t *app.Tenant) error {
	text := r.PathValue("text")
	delay, err := time.ParseDuration(r.FormValue("in"))
	if err != nil || len(text) > 200 || !utf8.ValidString(text) {
		http.Error(w, `"in" must be a duration such as 90s, and the text at most 200 bytes of UTF-8`, http.StatusBadRequest)
		return nil
	}
	return t.Write(r.Context(), func(tx *sql.Tx) error {
		if _, err := tx.Exec(`REPLACE INTO reminder (text, sent) VALUES (?, FALSE)`, text); err != nil {
			return err
		}
		return remind.Schedule(tx, text, time.Now().Add(delay), text)
	})
}

// send stands for an email.
func send(ctx context.Context, t *app.Tenant, text string) error {
	log.Printf("reminding %q of %q", t.Name, text)
	return t.Write(ctx, func(tx *sql.Tx) error {
		_, err := tx.Exec(`UPDATE reminder SET sent = TRUE WHERE text = ?`, text)
		return err
	})
}

// list responds with all reminders, or after "?sent" with those that have been sent.
func list(w http.ResponseWriter, r *http.Request, t *app.Tenant) error {
	var texts string
	err := t.Read(r.Context(), func(tx *sql.Tx) error {
		return tx.QueryRow(`SELECT json_group_array(text) FROM reminder WHERE sent >= ?`, r.URL.Query().Has("sent")).Scan(&texts)
	})
	if err != nil {
		return err
	}
	w.Header().Set("Content-Type", "application/json")
	_, err = fmt.Fprintln(w, texts)
	return err
}
