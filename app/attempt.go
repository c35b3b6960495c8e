package app

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"example.com/tenure/internal/fleet/alarm"
	"example.com/tenure/internal/fleet/local"
)

// timeoutGrace is how long a job may ignore its timeout before its tenant is reopened.
const timeoutGrace = 30 * time.Second

// firstJobs selects the earliest rows of each name, without scanning a backlog.
const firstJobs = `WITH RECURSIVE names (name) AS (SELECT min(name) FROM _tenure_jobs UNION ALL
		SELECT (SELECT min(name) FROM _tenure_jobs WHERE name > names.name) FROM names WHERE name IS NOT NULL)
	SELECT id, j.name, key, due, attempts FROM names CROSS JOIN _tenure_jobs j
	ON id IN (SELECT id FROM _tenure_jobs WHERE name = names.name ORDER BY due, id LIMIT ?) ORDER BY due, id`

// rescueRetries makes the retries due that are further away than their backoff and 10 minutes.
// Only a clock that was ahead can have timed them.
const rescueRetries = `UPDATE _tenure_jobs SET due = ?1
	WHERE due > ?1 + 600000 AND attempts > 0 AND due > ?1 + 600000 + 1000 * min(1 << min(attempts - 1, 12), 3600)`

// An attempt is one run of a row of the job table.
type attempt struct {
	jobKey
	id      int64
	earlier int64 // the number of attempts before this one
}

// dispatch is the fleet's Alarm. It starts each job that is due as a request of its own.
func (r *replica) dispatch(alarmCtx context.Context, d *database) error {
	d.jobs.beginDispatch(time.Now().UnixMilli())
	rows, err := d.readers.Query(firstJobs, perName+1)
	if err != nil {
		return err
	}
	defer rows.Close()
	for rows.Next() {
		var a attempt
		var due int64
		if err := rows.Scan(&a.id, &a.name, &a.key, &due, &a.earlier); err != nil {
			return err
		}
		if d.jobs.admit(a.jobKey, due) {
			if err := r.startAttempt(alarmCtx, d, a); err != nil {
				return err
			}
		}
	}
	return rows.Err()
}

// startAttempt lets the end of an attempt dispatch the next ones. Waiting for another alarm
// would cost commits, and a tenant that only its jobs have woken would close meanwhile.
func (r *replica) startAttempt(alarmCtx context.Context, d *database, a attempt) error {
	release := sync.OnceFunc(func() { d.jobs.release(a.jobKey) })
	timeout := r.app.jobs[a.name].timeout
	err := alarm.StartJob(alarmCtx, alarm.Job{
		Name: a.name, Key: a.key, Timeout: max(timeout, timeout+timeoutGrace), // the sum may overflow
		Run: func(ctx context.Context) error {
			proceed, err := r.runAttempt(ctx, d, a)
			if err != nil {
				r.log.Warn("a job failed", "tenant", d.name, "job", a.name, "key", a.key, "attempt", a.earlier+1, "error", err)
			}
			release()
			if proceed && ctx.Err() == nil {
				_ = r.dispatch(alarmCtx, d) // the next alarm repeats it, and reports its error
			}
			return err
		},
		Done: func(error) { release() },
	})
	if err != nil {
		release()
	}
	return err
}

// runAttempt follows the rules in app/README.md. proceed is false if the start could
// not be stored, so that a full disk or a failing store causes no busy loop.
func (r *replica) runAttempt(ctx context.Context, d *database, a attempt) (proceed bool, err error) {
	var arg []byte
	err = d.commit(ctx, ctx, func(tx *sql.Tx) error {
		return tx.QueryRow(`UPDATE _tenure_jobs SET attempts = attempts + 1, due = ?,
			error = iif(attempts > 0, coalesce(error, 'the previous attempt did not finish'), error)
			WHERE id = ? AND attempts = ? AND due <= ? RETURNING arg`, a.retryAt(), a.id, a.earlier, time.Now().UnixMilli()).Scan(&arg)
	})
	if errors.Is(err, sql.ErrNoRows) {
		return true, nil // the row has changed since the dispatch
	} else if err != nil {
		return false, err
	}
	if err := local.SettleCaller(ctx); err != nil {
		return false, err
	}
	failure := r.callJob(ctx, d, a.name, arg)
	return true, errors.Join(failure, d.commit(context.WithoutCancel(ctx), ctx, func(tx *sql.Tx) (err error) {
		if failure == nil {
			_, err = tx.Exec(`DELETE FROM _tenure_jobs WHERE id = ?`, a.id)
		} else {
			text := strings.ToValidUTF8(fmt.Sprintf("%.1000s", failure.Error()), "\uFFFD")
			_, err = tx.Exec(`UPDATE _tenure_jobs SET due = ?, error = ? WHERE id = ?`, a.retryAt(), text, a.id)
		}
		return err
	}))
}

// retryAt returns the end of this attempt's backoff, if that starts now.
func (a attempt) retryAt() int64 {
	return time.Now().Add(min(time.Second<<min(max(a.earlier, 0), 12), time.Hour)).UnixMilli()
}
