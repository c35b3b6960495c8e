package sqlitehook

import "time"

// A Summary is what a database file says about its migrations and jobs.
type Summary struct {
	// Migrations is the higher of user_version and the highest number in _tenure_migrations.
	Migrations int64
	// DueJobs counts the jobs of each name that are due.
	DueJobs map[string]int
}

// Inspect reads a database file that is not in use, without a driver.
var Inspect = func(path string, now time.Time) (Summary, error) { return Summary{}, nil }
