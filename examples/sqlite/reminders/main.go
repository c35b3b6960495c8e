// Command reminders keeps each user's reminders in a SQLite database, and sends them when
// they are due.
package main

import (
	"net/http"
	"time"

	"example.com/tenure/app"
	"example.com/tenure/fleet"
)

var reminders = app.New("reminders", "sqlite", `CREATE TABLE reminder (text TEXT PRIMARY KEY, sent INTEGER)`)
var remind = app.NewJob(reminders, "remind", time.Minute, send)

func routes() http.Handler {
	mux, user := http.NewServeMux(), fleet.PathValue("user")
	mux.Handle("PUT /{user}", reminders.HandleCreate(user))
	mux.Handle("PUT /{user}/{text}", reminders.Handle(user, add))
	mux.Handle("GET /{user}", reminders.Handle(user, list))
	return mux
}

func main() {
	reminders.StrictMigrations = true
	reminders.Main(routes())
}
