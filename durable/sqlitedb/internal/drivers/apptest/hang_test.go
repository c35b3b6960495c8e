package apptest

import (
	"cmp"
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"errors"
	"net/http"
	"net/http/httptest"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/app"
	"example.com/tenure/fleet"
)

// A hang is the function of a transaction. It inserts a row, waits until it is released, and
// then tries to store more.
type hang struct {
	release chan struct{}
	late    chan error
}

func newHang() *hang { return &hang{make(chan struct{}), make(chan error, 100)} }

func (h *hang) write(tx *sql.Tx) error {
	err := exec(insert)(tx)
	<-h.release
	h.late <- cmp.Or(exec(insert)(tx), tx.Commit())
	return err
}

// leavingClient runs a request of tenant a whose client leaves after a time.
func (r *rig) leavingClient(after time.Duration, work func(*app.Tenant) error) int {
	ctx, cancel := context.WithTimeout(context.Background(), after)
	defer cancel()
	w := httptest.NewRecorder()
	r.Handle(func(*http.Request) string { return "a" }, func(_ http.ResponseWriter, _ *http.Request, t *app.Tenant) error {
		return work(t)
	}).ServeHTTP(w, httptest.NewRequestWithContext(ctx, "POST", "/", nil))
	return w.Code
}

func TestHungTransactionOfARequestIsRolledBack(t *testing.T) {
	test(t, func(r *rig) {
		r.start()
		h, began := newHang(), time.Now()
		r.want("status", r.leavingClient(time.Minute, func(t *app.Tenant) error {
			app.State[atomic.Bool](t).Store(true)
			return t.Write(context.Background(), h.write)
		}), 503)
		r.want("rolled back after", time.Since(began), "1m30s")
		r.want("status of a hung read", r.leavingClient(time.Second, func(t *app.Tenant) error {
			r.want("the tenant has stayed open", app.State[atomic.Bool](t).Load(), true)
			return t.Read(context.Background(), func(*sql.Tx) error { <-h.release; return nil })
		}), 503)
		r.ok(r.write(exec(insert)))
		close(h.release)
		r.want("late statements", <-h.late, sql.ErrTxDone)
		r.want("stored rows", r.stored(countRows), 1)
	})
}

func TestAbandonedFunctionCannotStartAnotherTransaction(t *testing.T) {
	test(t, func(r *rig) {
		second := make(chan error, 1)
		job := app.NewJob(r.App, "j", time.Second, func(_ context.Context, t *app.Tenant, _ int) error {
			release := make(chan struct{})
			err := t.Write(context.Background(), func(*sql.Tx) error {
				<-release
				second <- t.Write(context.Background(), exec(insert))
				return nil
			})
			r.wantError(err, "rolled back")
			close(release)
			time.Sleep(time.Second) // the job is still running at the second Write
			return nil
		})
		r.start()
		r.ok(r.write(func(tx *sql.Tx) error { return job.Schedule(tx, "", time.Now(), 0) }))
		r.wantError(<-second, "inside a transaction")
		time.Sleep(2 * time.Second)
		r.want("stored rows", r.stored(countRows), 0)
	})
}

func TestSlowTransactionIsNotRolledBackEarly(t *testing.T) {
	test(t, func(r *rig) {
		r.start()
		for _, c := range []struct{ client, takes time.Duration }{{time.Hour, 2 * time.Minute}, {time.Second, 30 * time.Second}} {
			r.leavingClient(c.client, func(t *app.Tenant) error {
				ctx, cancel := context.WithTimeout(context.Background(), time.Second)
				defer cancel()
				return t.Write(ctx, func(tx *sql.Tx) error { time.Sleep(c.takes); return exec(insert)(tx) })
			})
		}
		r.ok(r.write(exec(insert)))
		r.want("stored rows", r.stored(countRows), 3)
	})
}

func TestHungTransactionOfALeakedGoroutineIsRolledBack(t *testing.T) {
	test(t, func(r *rig) {
		r.start()
		h := newHang()
		defer close(h.release)
		r.request("a", func(_ context.Context, t *app.Tenant) error {
			go t.Write(context.Background(), h.write)
			synctest.Wait()
			return nil
		})
		time.Sleep(25 * time.Second)
		r.ok(r.write(exec(insert)))
		r.want("stored rows", r.stored(countRows), 1)
	})
}

func TestHungTransactionOfAJobIsRolledBack(t *testing.T) {
	test(t, func(r *rig) {
		h := newHang()
		var runs atomic.Int64
		job := app.NewJob(r.App, "j", 2*time.Second, func(_ context.Context, t *app.Tenant, _ int) error {
			runs.Add(1)
			return t.Write(context.Background(), h.write)
		})
		r.start()
		r.ok(r.write(func(tx *sql.Tx) error { return job.Schedule(tx, "", time.Now(), 0) }))
		time.Sleep(21 * time.Second)
		r.want("writes are blocked until 31 s", errors.Is(r.write(exec(insert)), tenure.ErrUnavailable), true)
		time.Sleep(2 * time.Second)
		r.wantError(errors.New(r.stored(`SELECT error FROM _tenure_jobs`)), "rolled back")
		for range 11 {
			r.ok(r.write(exec(insert)))
			time.Sleep(5 * time.Second)
		}
		r.want("runs", runs.Load(), 1)
		time.Sleep(time.Minute)
		r.want("runs", runs.Load(), 2)
		r.ok(r.write(exec(insert)))
		close(h.release)
		r.want("late statements", <-h.late, sql.ErrTxDone)
		r.want("stored rows", r.stored(countRows), 12)
	})
}

func TestHungTransactionDoesNotBlockAClose(t *testing.T) {
	test(t, func(r *rig) {
		r.start()
		h := newHang()
		defer close(h.release)
		go r.write(h.write)
		synctest.Wait()
		r.skip(0) // it fails unless the tenant closes cleanly
		r.ok(r.write(exec(insert)))
		r.want("stored rows", r.stored(countRows), 1)
	})
}

// A blockingValue keeps its statement running, and holds the locks of package sql meanwhile.
type blockingValue struct{ entered, release chan struct{} }

func (v blockingValue) Value() (sqldriver.Value, error) {
	close(v.entered)
	<-v.release
	return "late", nil
}

// This takes real time, because virtual time stops while a rollback waits for a lock.
func TestStatementThatHangsCostsItsFile(t *testing.T) {
	s := newSite(t)
	r, _ := s.run("r1", func(*app.App) {})
	r.ok(r.Create(r.Context(), "a"))
	r.ok(r.write(exec(insert)))
	value, finished := blockingValue{make(chan struct{}), make(chan struct{})}, make(chan struct{})
	release := sync.OnceFunc(func() { close(value.release) })
	defer release()
	result := make(chan error)
	go func() {
		result <- r.write(func(tx *sql.Tx) error {
			defer close(finished)
			_, err := tx.Exec(`COMMIT`) // so that the next statement commits when it continues
			_, late := tx.Exec(`INSERT INTO item VALUES (?)`, value)
			return cmp.Or(err, late)
		})
	}()
	select {
	case <-value.entered:
	case err := <-result:
		t.Fatalf("the statement did not start: %v", err)
	}
	r.request("a", func(context.Context, *app.Tenant) error { return fleet.ErrBroken }) // so that the test need not wait for 30 s
	r.want("unavailable", errors.Is(<-result, tenure.ErrUnavailable), true)
	r.eventually("a write on the same replica", func() bool { return r.write(exec(`DELETE FROM item WHERE 0`)) == nil })
	release()
	<-finished
	r.ok(r.write(exec(insert)))
	r.want("stored rows", r.stored(countRows), 2)
}

func TestGoexitLeavesTheTransaction(t *testing.T) {
	test(t, func(r *rig) {
		r.start()
		r.request("a", func(ctx context.Context, t *app.Tenant) error {
			var wg sync.WaitGroup
			wg.Go(func() {
				err := t.Write(ctx, func(tx *sql.Tx) error { defer runtime.Goexit(); return exec(insert)(tx) })
				r.Errorf("Write returned %v", err)
			})
			wg.Wait()
			return t.Write(ctx, exec(insert))
		})
		r.want("stored rows", r.stored(countRows), 1)
	})
}

//go:noinline
func deep(frames int, call func() error) error {
	if frames == 0 {
		return call()
	}
	return deep(frames-1, call)
}

func TestCallCannotEscapeItsTransaction(t *testing.T) {
	test(t, func(r *rig) {
		var seen journal
		credit := app.Method(r.App, "credit", func(context.Context, *app.Tenant, int) (int, error) {
			seen.add("%s", r.stored(countRows))
			return 0, nil
		})
		r.start()
		r.want("status", r.request("a", func(ctx context.Context, t *app.Tenant) error {
			start := func() <-chan error {
				result := make(chan error, 1)
				go func() {
					_, err := credit(ctx, "b", 0)
					result <- err
				}()
				return result
			}
			began := time.Now()
			r.wantError(t.Write(ctx, func(*sql.Tx) error {
				return deep(300, func() error { return r.Create(context.Background(), "c") })
			}), "inside Read or Write")
			r.wantError(t.Write(ctx, func(*sql.Tx) error { return <-start() }), "inside Read or Write")
			r.want("wait", time.Since(began), "10s")
			r.want("calls", &seen, "")

			var beside <-chan error
			r.ok(t.Write(ctx, func(tx *sql.Tx) error {
				beside = start()
				time.Sleep(5 * time.Second)
				return exec(insert)(tx)
			}))
			r.ok(<-beside)
			r.ok(t.Read(ctx, func(*sql.Tx) error { return <-start() }))
			r.want("stored rows at each call", &seen, "1 1")
			return nil
		}), 200)
	})
}
