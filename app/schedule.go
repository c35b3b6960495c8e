package app

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math"
	"sync"
	"time"

	"example.com/tenure/internal/fleet/alarm"
)

// All times in this file are Unix milliseconds.
const (
	never = math.MaxInt64
	// recheck is how long overdue jobs that are running or waiting keep the alarm quiet.
	recheck = 1000
	// perName limits a tenant's running jobs of one name, so that no name starves another.
	perName = 8
)

// A summary is what a tenant remembers of its job table.
type summary struct {
	due     int64  // the lowest, or never
	lastID  int64  // changes when a job is scheduled
	failure string // describes the oldest failing jobs, if any
}

// Every write runs summaryQuery, so it leaves the rare work to failureQuery.
const (
	summaryQuery = `SELECT
		(SELECT min(due) FROM _tenure_jobs) AS due,
		(SELECT max(id) FROM _tenure_jobs) AS id,
		EXISTS (SELECT 1 FROM _tenure_jobs WHERE error IS NOT NULL) AS failing`
	failureQuery = `SELECT
		coalesce((SELECT group_concat('job ' || name || ' ' || quote(substr(key, 1, 64)) || ', attempt ' || attempts || ': ' || error, ?)
			FROM (SELECT name, key, attempts, error FROM _tenure_jobs WHERE error IS NOT NULL ORDER BY id LIMIT 3)), ''),
		(SELECT count(*) FROM (SELECT 1 FROM _tenure_jobs WHERE error IS NOT NULL LIMIT 1000 OFFSET 3))`
)

// summarize reads the job table. The caller has the tenant's turn to write.
func summarize(queryRow func(string, ...any) *sql.Row) (summary, error) {
	var due, lastID sql.NullInt64
	var failing bool
	err := queryRow(summaryQuery).Scan(&due, &lastID, &failing)
	s := summary{due: due.Int64, lastID: lastID.Int64}
	if !due.Valid {
		s.due = never
	}
	if err != nil || !failing {
		return s, err
	}
	var more int
	err = queryRow(failureQuery, "; ").Scan(&s.failure, &more)
	if more > 0 {
		s.failure += fmt.Sprintf("; and %d more in _tenure_jobs", more)
	}
	return s, err
}

// A jobKey identifies a job across reschedulings.
type jobKey struct{ name, key string }

// A schedule decides from memory when a tenant's alarm is due and which jobs may start,
// so that the end of a request never waits for a database connection.
type schedule struct {
	mu sync.Mutex
	summary
	running    map[jobKey]bool
	dispatched int64 // when the last dispatch began
	quietUntil int64 // nothing can start earlier; always later than dispatched
}

// expect lowers the alarm before a commit, because readers see the commit immediately. It
// reports whether the alarm has become earlier.
func (s *schedule) expect(due int64) (earlier bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	earlier, s.due = due < s.due, min(s.due, due)
	return earlier
}

func (s *schedule) set(next summary) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if next.lastID != s.lastID {
		s.quietUntil = s.dispatched + 1
	}
	s.summary = next
}

// next returns the time of the alarm and the oldest failure. It never repeats the time for
// which a dispatch has run, because the fleet would take that for a lack of progress.
func (s *schedule) next(now int64) (at int64, failure string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.dispatched > now { // the clock has been set back
		return s.due, s.failure
	}
	return max(s.due, s.quietUntil), s.failure
}

// beginDispatch precedes the read of the table, so that any later change ends the quiet.
func (s *schedule) beginDispatch(now int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dispatched, s.quietUntil = now, now+recheck
}

// admit reports whether a job may start now. If so, the caller must call release.
func (s *schedule) admit(job jobKey, due int64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if due > s.dispatched {
		s.quietUntil = min(s.quietUntil, due)
		return false
	}
	sameName := 0
	for other := range s.running {
		if other.name == job.name {
			sameName++
		}
	}
	if s.running[job] || sameName >= perName {
		return false
	}
	if s.running == nil {
		s.running = map[jobKey]bool{}
	}
	s.running[job] = true
	return true
}

func (s *schedule) release(job jobKey) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.running, job)
}

// nextAlarm is the fleet's NextAlarm.
func nextAlarm(ctx context.Context, d *database) (time.Time, error) {
	at, failure := d.jobs.next(time.Now().UnixMilli())
	var cause error
	if failure != "" {
		cause = errors.New(failure)
	}
	alarm.ReportJobs(ctx, cause)
	alarm.ReportMigrations(ctx, d.warning)
	if at == never {
		return time.Time{}, nil
	}
	return time.UnixMilli(at), nil
}
