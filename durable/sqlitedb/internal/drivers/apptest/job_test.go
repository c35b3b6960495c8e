package apptest

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math"
	"os"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/app"
)

const (
	root   = "../../../../../"
	golden = root + "app/testdata/golden/jobs-v1.db"
)

func TestFormat1Runs(t *testing.T) {
	test(t, func(r *rig) {
		type letter struct {
			To string `json:"to"`
			N  int    `json:"n"`
		}
		var sent journal
		app.NewJob(r.App, "mail", time.Minute, func(_ context.Context, _ *app.Tenant, in letter) error {
			sent.add("%s,%d,%s", in.To, in.N, time.Now().UTC().Format("15:04"))
			return nil
		})
		r.adopt(golden)
		r.want("status", r.request("a", nothing), 200)
		r.skip(185 * time.Second)
		r.want("sent", &sent, "zoë,1,00:00 bob,2,00:01 cy,3,00:02")
		r.want("row", r.stored(`SELECT id FROM item`), "kept")
		r.want("jobs", r.stored(`SELECT group_concat(name || ':' || coalesce(error, key), '; ') FROM (SELECT * FROM _tenure_jobs ORDER BY id)`),
			"mail:last; retired:this version of the app does not declare the job")
	})
}

func TestNewDatabasesHaveTheDocumentedFormat(t *testing.T) {
	test(t, func(r *rig) {
		const schema = `SELECT group_concat(sql || ';', char(10)) || char(10) FROM sqlite_schema WHERE name GLOB '_tenure_[jv]*'`
		page, err := os.ReadFile(root + "app/README.md")
		r.ok(err)
		documented := string(regexp.MustCompile("(?s)```sql\n(.*?)```").FindSubmatch(page)[1])
		r.start()
		r.want("new", r.stored(schema), documented)
		r.want("migrations", r.stored(`SELECT number || ' ' || sha256 FROM _tenure_migrations`), "1 3031213a364877d5a773616107fad38557edeff2ecdc1a8d98c50412903baace")
		db, err := sql.Open(driver, "file:"+golden+"?immutable=1")
		r.ok(err)
		defer db.Close()
		var released string
		r.ok(db.QueryRow(schema).Scan(&released))
		r.want("golden", released, documented)
	})
}

func TestJobStartsWhenDueAndDurable(t *testing.T) {
	test(t, func(r *rig) {
		var seen journal
		var due time.Time
		call := app.Method(r.App, "echo", echo)
		send := app.NewJob(r.App, "send", time.Minute, func(ctx context.Context, _ *app.Tenant, in string) error {
			stored := r.stored(`SELECT (` + countRows + `) || ',' || attempts FROM _tenure_jobs`) // before the call, which syncs too
			out, err := call(ctx, "b", in)
			seen.add("%v %s %s %v", time.Since(due), stored, out, err)
			return nil
		})
		r.start()
		due = time.Now().Truncate(time.Second).Add(time.Hour + time.Microsecond)
		r.ok(r.write(func(tx *sql.Tx) error { return errors.Join(exec(insert)(tx), send.Schedule(tx, "k", due, "!")) }))
		r.skip(time.Until(due) - 5*time.Second)
		time.Sleep(10 * time.Second)
		r.want("delay, stored rows and attempts, call", &seen, "999µs 1,1 b! <nil>")
		r.want("jobs", r.stored(countJobs), 0)
	})
}

func TestFailingJobsDelayNoOther(t *testing.T) {
	test(t, func(r *rig) {
		var seen journal
		var due time.Time
		bad := app.NewJob(r.App, "bad", time.Minute, func(ctx context.Context, _ *app.Tenant, how string) error {
			if how == "panic" {
				panic("boom")
			} else if how == "hang" {
				<-ctx.Done()
			}
			return errors.New("down")
		})
		good := app.NewJob(r.App, "good", time.Minute, func(context.Context, *app.Tenant, int) error { seen.add("%v", time.Since(due)); return nil })
		r.start()
		r.ok(r.write(func(tx *sql.Tx) error {
			return errors.Join(bad.Schedule(tx, "1", time.Now(), "fail"), bad.Schedule(tx, "2", time.Time{}, "panic"),
				exec(`INSERT INTO _tenure_jobs (name, key, arg, due) VALUES ('bad', '3', '5', 1)`)(tx))
		}))
		r.skip(3 * time.Hour) // the 14th attempt is at 4,095 s + 1 h
		r.want("attempts", r.stored(`SELECT group_concat(attempts || ' ' || substr(error, 1, 11)) FROM _tenure_jobs`), "14 down,14 panic: boom,14 decode the ")

		due = time.Now().Truncate(time.Second).Add(10 * time.Second)
		r.ok(r.write(func(tx *sql.Tx) error {
			for i := range 100 {
				r.ok(bad.Schedule(tx, fmt.Sprint("h", i), time.Now(), "hang"))
			}
			return good.Schedule(tx, "", due, 0)
		}))
		time.Sleep(70 * time.Second)
		r.want("delay", &seen, "0s")
		r.want("timed out", r.stored(`SELECT count(*) FROM _tenure_jobs WHERE key LIKE 'h%' AND error = 'down'`), 8)
		r.want("started", r.stored(`SELECT count(*) FROM _tenure_jobs WHERE key LIKE 'h%' AND attempts > 0`), 16)
		r.ok(r.Delete(r.Context(), "a"))
		r.skip(time.Hour)
		r.want("deleted", r.request("a", nothing), 404)
	})
}

func TestRunsOfOneKeyDoNotOverlap(t *testing.T) {
	test(t, func(r *rig) {
		var seen journal
		slow := app.NewJob(r.App, "slow", time.Duration(math.MaxInt64), func(_ context.Context, _ *app.Tenant, in string) error {
			seen.add("+%s", in)
			time.Sleep(time.Minute)
			seen.add("-%s", in)
			return nil
		})
		r.start()
		for _, in := range []string{"first", "replaced", "last"} {
			r.ok(r.write(func(tx *sql.Tx) error { return slow.Schedule(tx, "k", time.Now(), in) }))
			time.Sleep(time.Second)
		}
		time.Sleep(3 * time.Minute)
		r.want("runs", &seen, "+first -first +last -last")
	})
}

func TestJobThatIgnoresItsTimeoutIsCutOff(t *testing.T) {
	test(t, func(r *rig) {
		var runs atomic.Int64
		release, late := make(chan struct{}), make(chan error)
		stuck := app.NewJob(r.App, "stuck", time.Second, func(_ context.Context, t *app.Tenant, _ int) error {
			if runs.Add(1) == 1 {
				<-release
				late <- t.Write(context.Background(), exec(insert))
			}
			return nil
		})
		r.start()
		r.ok(r.write(func(tx *sql.Tx) error { return stuck.Schedule(tx, "", time.Now(), 0) }))
		time.Sleep(time.Minute)
		close(release)
		r.want("the late write fails", <-late != nil, true)
		time.Sleep(time.Minute)
		r.want("runs", runs.Load(), 2)
		r.want("rows and jobs", r.stored(countRows)+r.stored(countJobs), "00")
	})
}

func TestHungJobLeavesItsTenantUsable(t *testing.T) {
	test(t, func(r *rig) {
		var runs atomic.Int64
		release := make(chan struct{})
		hung := app.NewJob(r.App, "hung", time.Second, func(ctx context.Context, t *app.Tenant, _ int) error {
			if runs.Add(1) == 2 { // this run hangs after a transaction that was never confirmed
				func() {
					defer func() { _ = recover() }()
					_ = t.Write(ctx, func(*sql.Tx) error { panic("a bug") })
				}()
			}
			<-release
			return nil
		})
		r.start()
		schedule := func(tx *sql.Tx) error { return hung.Schedule(tx, "", time.Now(), 0) }
		r.ok(r.write(schedule))
		for range 10 {
			time.Sleep(35 * time.Second)
			r.want("the error of a write", r.write(schedule), nil)
		}
		time.Sleep(time.Second)
		r.want("runs", runs.Load(), 8)
		r.want("the job's error names the cause", r.stored(`SELECT error LIKE '%earlier runs%' FROM _tenure_jobs`), 1)
		close(release)
		time.Sleep(10 * time.Second)
		r.want("jobs after the runs have returned", r.stored(countJobs), 0)
	})
}

func TestInterruptedAttemptIsAFailure(t *testing.T) {
	test(t, func(r *rig) {
		var seen journal
		app.NewJob(r.App, "j", time.Minute, func(context.Context, *app.Tenant, int) error {
			seen.add("%s", r.stored(`SELECT error FROM _tenure_jobs`))
			return nil
		})
		r.start()
		r.ok(r.write(exec(`INSERT INTO _tenure_jobs (name, key, due, attempts) VALUES ('j', '', 1, 1)`)))
		time.Sleep(time.Second)
		r.want("error", &seen, "the previous attempt did not finish")
	})
}

func TestBatchesRepeatsAndCancellation(t *testing.T) {
	test(t, func(r *rig) {
		var batch, days atomic.Int64
		once := app.NewJob(r.App, "once", time.Minute, func(context.Context, *app.Tenant, int) error { batch.Add(1); return nil })
		var daily *app.Job[int]
		daily = app.NewJob(r.App, "daily", time.Minute, func(ctx context.Context, t *app.Tenant, _ int) error {
			days.Add(1)
			return t.Write(ctx, func(tx *sql.Tx) error { return daily.Schedule(tx, "", time.Now().Add(24*time.Hour), 0) })
		})
		r.start()
		r.wantError(r.write(func(tx *sql.Tx) error {
			return errors.Join(once.Schedule(tx, "undone", time.Now(), 0), errors.New("no"))
		}), "no")
		r.ok(r.write(func(tx *sql.Tx) error {
			for i := range 70 {
				r.ok(once.Schedule(tx, fmt.Sprint(i), time.Now(), 0))
			}
			return errors.Join(once.Schedule(tx, "", time.Now().Add(time.Hour), 0), daily.Schedule(tx, "", time.Now().Add(24*time.Hour), 0))
		}))
		// The hint precedes the commit. An alarm in between finds no job, and waits until it can
		// remove that hint. The batches themselves must not wait for a hint each.
		time.Sleep(tenure.MinTTL + 50*time.Millisecond)
		r.want("batch", batch.Load(), 70)
		r.ok(r.write(func(tx *sql.Tx) error { return once.Cancel(tx, "") }))
		began := time.Now()
		r.skip(30*24*time.Hour + time.Hour)
		r.want("skipped", time.Since(began), "721h0m1s")
		r.want("days", days.Load(), 30)
		r.want("batch", batch.Load(), 70)
	})
}

func TestBacklogWakesItsTenantOnce(t *testing.T) {
	test(t, func(r *rig) {
		var seen journal
		job := app.NewJob(r.App, "j", time.Minute, func(_ context.Context, t *app.Tenant, _ int) error {
			if app.State[atomic.Int64](t).Add(1) == 1 {
				seen.add("opened")
			}
			return nil
		})
		r.Demand.Idle = time.Second
		r.start()
		r.request("a", func(ctx context.Context, t *app.Tenant) error {
			app.State[atomic.Int64](t).Add(1)
			return t.Write(ctx, func(tx *sql.Tx) (err error) {
				for i := range 50 {
					err = errors.Join(err, job.Schedule(tx, fmt.Sprint(i), time.Now().Add(time.Minute), 0))
				}
				return err
			})
		})
		time.Sleep(61 * time.Second)
		r.want("wakes", &seen, "opened")
		r.want("jobs", r.stored(countJobs), 0)
	})
}

func TestScheduleRefusesBadInput(t *testing.T) {
	test(t, func(r *rig) {
		text := app.NewJob(r.App, "text", time.Minute, func(context.Context, *app.Tenant, string) error { return nil })
		number := app.NewJob(r.App, "number", time.Minute, func(context.Context, *app.Tenant, float64) error { return nil })
		r.start()
		r.ok(r.write(func(tx *sql.Tx) error {
			for i, err := range []error{
				text.Schedule(tx, "\xff", time.Now(), ""),
				text.Schedule(tx, strings.Repeat("k", 1025), time.Now(), ""),
				text.Schedule(tx, "", time.Now(), strings.Repeat("x", 1<<20)),
				text.Schedule(tx, "", time.Date(10000, 1, 1, 0, 0, 0, 0, time.UTC), ""),
				text.Schedule(tx, "", time.Unix(1<<60, 0), ""),
				number.Schedule(tx, "", time.Now(), math.NaN()),
			} {
				r.want(fmt.Sprint("case ", i, " is invalid"), errors.Is(err, tenure.ErrInvalid), true)
			}
			return text.Schedule(tx, "'\x00", time.Date(9999, 12, 31, 23, 59, 59, 999e6, time.UTC), "")
		}))
		r.want("jobs", r.stored(`SELECT group_concat(hex(key) || ' ' || due) FROM _tenure_jobs`), "2700 253402300799999")
	})
}

func TestGuideRetriesAndRenamesAJob(t *testing.T) {
	test(t, func(r *rig) {
		var runs atomic.Int64
		app.NewJob(r.App, "new", time.Minute, func(context.Context, *app.Tenant, int) error { runs.Add(1); return nil })
		r.start()
		r.ok(r.write(exec(`INSERT INTO _tenure_jobs (name, key, due, attempts) VALUES ('old', '', 1, 30)`)))
		time.Sleep(time.Second)
		r.ok(r.write(exec(`UPDATE OR REPLACE _tenure_jobs SET name = 'new' WHERE name = 'old'`)))
		time.Sleep(2 * time.Second)
		r.want("runs during the backoff", runs.Load(), 0)
		r.ok(r.write(exec(`UPDATE _tenure_jobs SET due = 1 WHERE error IS NOT NULL`)))
		time.Sleep(2 * time.Second)
		r.want("runs and jobs", fmt.Sprint(runs.Load(), " ", r.stored(countJobs)), "1 0")
	})
}
