package alarm

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"time"
)

// A Job is a piece of a tenant's due work that runs as a background request of its own.
// It counts toward MaxRunning, and a crash during it counts against the tenant.
//
// NextAlarm must keep reporting a time for a job that has started, such as that of its
// next attempt. Otherwise nothing would wake the tenant after a crash.
type Job struct {
	// Name appears in the status. With Key, it identifies the job in the crash evidence.
	Name, Key string
	// Timeout, if not zero, cancels the context of Run and reopens the tenant. Until then,
	// the job does not count as hung.
	Timeout time.Duration
	// Run is called at most once, in the tenure that started the job. A panic becomes its error.
	Run func(context.Context) error
	// Done receives the request's result, after NextAlarm, Sync and the gate. It is also
	// called if Run was not, because the replica was busy or the tenant has closed.
	Done func(error)
}

// StartJob starts a job and returns immediately. ctx must be that of a running Alarm
// call. The tenant stays awake until the job has ended.
func StartJob(ctx context.Context, job Job) error {
	t, ok := ctx.Value(tenureKey{}).(*Tenure)
	if !ok {
		return errors.New("start a job: the context is not that of an Alarm call")
	}
	s, open := t.s, t.untilClose()
	release := s.Keep(t.tenant)
	call := fmt.Sprintf("%.6x", sha256.Sum256([]byte(job.Name+"\x00"+job.Key)))
	first := !t.jobReturned.Load()
	s.Work.Go(func() {
		defer release()
		if !s.Mine(t.tenant) { // the tenant is about to move, and the job would be cut off
			job.Done(ErrElsewhere)
			return
		}
		job.Done(s.request(open, t.tenant, "job "+job.Name, call, job.Timeout, first, func(ctx context.Context, beginTrial func() error) error {
			if err := open.Err(); err != nil {
				return err // this request has entered a later tenure
			}
			if err := beginTrial(); err != nil {
				return err
			}
			err := t.call(ctx, "job "+job.Name, job.Timeout, &s.Metrics.JobTime, job.Run)
			t.jobReturned.Store(true)
			if err != nil {
				s.Metrics.JobFailures.Add(1)
			}
			return err
		}))
	})
	return nil
}

// ReportJobs lists a tenant as a problem of kind "job" with that cause, until it is called
// with nil. The tenant's hint keeps it listed while it sleeps, and across restarts. ctx must
// be that of a NextAlarm call.
func ReportJobs(ctx context.Context, cause error) {
	if t, ok := ctx.Value(tenureKey{}).(*Tenure); ok {
		t.jobFails.Store(cause != nil)
		t.withEntry(func(e *entry) { t.s.reportJobs(e, cause) })
	}
}

// ReportMigrations lists a tenant as a problem of kind "migration" with that cause, which
// must not change within a tenure. ctx must be that of a NextAlarm call.
func ReportMigrations(ctx context.Context, cause error) {
	t, ok := ctx.Value(tenureKey{}).(*Tenure)
	if ok && (cause != nil || !t.migrationsReported.Swap(true)) {
		t.withEntry(func(*entry) { t.s.ReportMigrations(t.tenant, cause) })
	}
}

// untilClose returns a context that is cancelled when the tenant closes, so that a job that
// waits to start does not wake a deleted tenant.
func (t *Tenure) untilClose() context.Context {
	t.s.mu.Lock()
	defer t.s.mu.Unlock()
	if t.open == nil {
		t.open, t.cancelOpen = context.WithCancel(t.s.Work.Life)
	}
	return t.open
}
