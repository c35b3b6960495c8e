package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"example.com/tenure/durable"
)

// tenantConcurrency is how many tenants an action works on concurrently.
const tenantConcurrency = 16

// tenantNames returns the store's keys in order, including damaged ones that have a name.
func (d *dataCall) tenantNames(ctx context.Context, store *durable.Store) (names []string, err error) {
	for name, listErr := range store.Keys(ctx) {
		if err = listErr; err == nil {
			names = append(names, name)
		}
	}
	if errors.Is(err, durable.ErrDamaged) || errors.Is(err, durable.ErrUnnamed) { // only the slower List describes such keys
		unnamed := 0
		err = store.List(ctx, func(info durable.KeyInfo) {
			if info.Key != "" {
				names = append(names, info.Key)
			} else {
				unnamed++
			}
		})
		if errors.Is(err, durable.ErrDamaged) { // each key's job finds its damage again
			err = nil
		}
		if unnamed > 0 {
			d.warn(fmt.Sprintf("skipping %d keys without a stored name, which were last opened by 0.2.0 or are damaged", unnamed))
		}
	}
	slices.Sort(names)
	return slices.Compact(names), err
}

// A tenantResult is what an action has done with one of many tenants.
type tenantResult struct {
	Key     string        `json:"key"`
	Outcome string        `json:"outcome"`
	At      durable.Point `json:"at,omitzero"`
	Undo    string        `json:"undo,omitempty"`
	Path    string        `json:"path,omitempty"`
	Error   string        `json:"error,omitempty"`

	Run      string         `json:"run,omitempty"`
	DueJobs  map[string]int `json:"due_jobs,omitempty"` // in a dry run, by name
	Output   string         `json:"output,omitempty"`   // of an edit's command
	Warnings []string       `json:"warnings,omitempty"`
}

// Outcomes that several actions have.
const (
	outcomeFailed    = "failed"
	outcomeUnchanged = "unchanged"
)

// isGeneral reports whether other tenants may fail in the same way, as during an outage.
func isGeneral(err error) bool {
	return err != nil && !slices.ContainsFunc([]error{
		durable.ErrDamaged, durable.ErrNotFound, durable.ErrForgotten, durable.ErrNoHistory, durable.ErrAmbiguous, durable.ErrUndecided,
		errCreatedLater, errBeginsLater, errForeignFile, errNoSuchTenant, errDeleted, errChangeUnknown,
	}, func(specific error) bool { return errors.Is(err, specific) })
}

// outcomes counts tenants by their outcome.
type outcomes map[string]int

func (n outcomes) total() (sum int) {
	for _, count := range n {
		sum += count
	}
	return sum
}

// A tenantJob works on one tenant, and fills in its result. It can call idle when it will
// only wait from then on, so that the next tenant starts.
type tenantJob func(ctx context.Context, r *tenantResult, idle func()) error

// eachTenant runs a job for each tenant, with progress, and prints the failures. Unless the
// output is JSON, it passes every other result to print, one at a time. It stops early after a
// series of general errors.
func (d *dataCall) eachTenant(ctx context.Context, label string, names []string, job tenantJob, print func(tenantResult) error) (outcomes, error) {
	p, stop := d.startProgress(label)
	defer stop()
	p.total.Store(int64(len(names)))
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	counts, inARow := outcomes{outcomeFailed: 0}, 0
	report := func(r tenantResult, err error) {
		if err != nil && ctx.Err() != nil {
			return
		} else if err != nil {
			r.Outcome, r.Error = outcomeFailed, d.out.redact(err.Error())
		}
		inARow++
		if !isGeneral(err) {
			inARow = 0
		} else if inARow == tenantConcurrency {
			cancel(err)
		}
		counts[r.Outcome]++
		p.done.Add(1)
		d.printOutput(r)
		switch {
		case r.Outcome == "": // the job only reads
		case d.out.json():
			err = d.out.object(r)
		case err != nil:
			d.out.note("%s: %v", nameCell(r.Key), err)
			err = nil
		case print != nil:
			err = print(r)
		}
		if err != nil {
			cancel(err)
		}
	}
	var jobs sync.WaitGroup
	slots := make(chan struct{}, tenantConcurrency)
	for _, name := range names {
		slots <- struct{}{}
		if ctx.Err() != nil {
			break
		}
		jobs.Go(func() {
			idle := sync.OnceFunc(func() { <-slots })
			defer idle()
			r := tenantResult{Key: name}
			err := job(ctx, &r, idle)
			p.print(func() { report(r, err) })
		})
	}
	jobs.Wait()
	if ctx.Err() != nil {
		return counts, fmt.Errorf("stopped after %d of %d tenants: %v", p.done.Load(), len(names), context.Cause(ctx))
	}
	if failed := counts[outcomeFailed]; failed > 0 {
		return counts, fmt.Errorf("%d of %d tenants failed", failed, len(names))
	}
	return counts, nil
}

func tenantCount(n int) string {
	if n == 1 {
		return "1 tenant"
	}
	return fmt.Sprint(n, " tenants")
}
