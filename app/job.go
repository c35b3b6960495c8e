package app

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"reflect"
	"time"
	"unicode/utf8"

	"example.com/tenure"
)

// The limits of the stored format.
const (
	maxKeyBytes = 1024
	maxArgBytes = 1 << 20
	maxDue      = 253402300799999 // the end of the year 9999
)

// A Job is a kind of work that a tenant does later. In is the type of its argument.
type Job[In any] struct {
	name string
	app  *App
}

// A jobKind is a Job as the replica runs it.
type jobKind struct {
	timeout time.Duration
	run     func(ctx context.Context, t *Tenant, arg []byte) error
}

// NewJob declares a kind of job. Its name is stored with each scheduled job, so keep it
// declared while any remains.
//
// run is repeated until it returns nil, with a backoff from 1 s to 1 hour. It can also run
// again after a crash, so it must be idempotent. Its context is cancelled after timeout,
// and when the tenant must move. If it is still running 30 s after the timeout, the tenant
// is reopened, and that run can no longer write. Its open transaction is rolled back.
//
// NewJob panics like [Method], and if timeout is not positive.
func NewJob[In any](a *App, name string, timeout time.Duration, run func(context.Context, *Tenant, In) error) *Job[In] {
	a.checkDeclaration("job", name, a.jobs[name].run != nil, reflect.TypeFor[In]())
	if timeout <= 0 {
		panic(fmt.Sprintf("app: declare job %q: the timeout is %v, but must be positive", name, timeout))
	}
	a.jobs[name] = jobKind{timeout, func(ctx context.Context, t *Tenant, arg []byte) error {
		var in In
		if err := json.Unmarshal(arg, &in); err != nil {
			return fmt.Errorf("decode the argument: %w", err)
		}
		return run(ctx, t, in)
	}}
	return &Job[In]{name, a}
}

// Schedule adds a job in a transaction of [Tenant.Write]. The job starts at or after the
// time, once the transaction is durable, and wakes the tenant if necessary. It replaces the
// tenant's job of this kind with the same key, so a job can schedule its own next run. It
// must do that last, because a job that has been replaced is not retried.
//
// Pass a delay as time.Now().Add(d), which is corrected if the replica's clock differs from the others'.
// For 5 minutes after the clock of a lone replica has stepped forward, a job that is scheduled for
// the next 5 minutes can start early; see internal/fleet/clocks/README.md.
//
// The key is UTF-8 of at most 1,024 bytes, and in is stored as at most 1 MiB of JSON.
// Otherwise the error matches [tenure.ErrInvalid].
func (j *Job[In]) Schedule(tx *sql.Tx, key string, at time.Time, in In) error {
	invalid := func(field, value, bound string) error {
		return fmt.Errorf("app: schedule job %s: %w", j.name, &tenure.InvalidError{Field: field, Value: value, Bound: bound})
	}
	arg, err := json.Marshal(in)
	switch {
	case err != nil:
		return invalid("argument", fmt.Sprintf("of type %T", in), "encodable as JSON: "+err.Error())
	case len(arg) > maxArgBytes:
		return invalid("argument", fmt.Sprintf("of %d bytes", len(arg)), fmt.Sprintf("at most %d bytes of JSON", maxArgBytes))
	case len(key) > maxKeyBytes || !utf8.ValidString(key):
		return invalid("key", fmt.Sprintf("%.64q", key), fmt.Sprintf("at most %d bytes of UTF-8", maxKeyBytes))
	case at.After(time.UnixMilli(maxDue)):
		return invalid("time", at.String(), "before the year 10000")
	}
	if r := j.app.live.Load(); r != nil {
		at = r.clock.Correct(at)
	}
	due := int64(1)
	if at.After(time.UnixMilli(due)) {
		due = at.Add(time.Millisecond - 1).UnixMilli()
	}
	_, err = tx.Exec(`INSERT OR REPLACE INTO _tenure_jobs (name, key, arg, due) VALUES (?, ?, ?, ?)`, j.name, key, string(arg), due)
	return err
}

// Cancel removes the job with the key, if there is one, in a transaction of
// [Tenant.Write]. A run that has started continues, but is not repeated.
func (j *Job[In]) Cancel(tx *sql.Tx, key string) error {
	_, err := tx.Exec(`DELETE FROM _tenure_jobs WHERE name = ? AND key = ?`, j.name, key)
	return err
}
