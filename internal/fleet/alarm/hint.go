// Package alarm runs tenants' scheduled work, also for tenants that are asleep.
//
// The schedule is part of a tenant's own data. The cluster holds only hints of when to
// wake the tenant, so an early or duplicate hint is harmless and a missing one is not.
// internal/fleet/alarm/README.md has the rules.
package alarm

import (
	"context"
	"crypto/rand"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/clocks"
	"example.com/tenure/internal/fleet/keys"
)

// An instant is a time in Unix milliseconds, by the wall clock.
type instant int64

const never instant = math.MaxInt64

// retryingHint is added to a hint's number while a job fails, until [keys.FailingHint] replaces it.
const retryingHint = keys.FailingHint / 10

var lastYear = time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC)

func now() instant { return instant(time.Now().UnixMilli()) }

func after(d time.Duration) instant { return now() + instant(d.Milliseconds()) }

// instantOf rounds up, so that no work runs early. The zero time is never.
func instantOf(t time.Time) instant {
	switch {
	case t.IsZero() || t.After(lastYear):
		return never
	case t.Before(time.UnixMilli(0)):
		return 0
	}
	return instant(t.Add(time.Millisecond - 1).UnixMilli())
}

// A hint is the key FLEET/alarm/TIME/EPOCH-N/TENANT. It counts while its record exists,
// even if it is free, because a restore frees every key.
type hint struct {
	at       instant
	epoch, n uint64 // the tenure that wrote it, and its number in that tenure
}

// failing reports whether the tenant had a failing job when the hint was written.
func (h hint) failing() bool { return h.n >= keys.FailingHint }

// postponed reports whether a clock that was ahead has timed a retry that was due within seconds.
func (h hint) postponed() bool {
	return h.n >= retryingHint && h.at > after(jobsConfirmed+clocks.Tolerance)
}

func (h hint) key(fleet keys.Fleet, tenant string) string {
	return fleet.Key(keys.Alarm, fmt.Sprintf("%d/%d-%d", h.at, h.epoch, h.n), tenant)
}

// parseHint reports false for any key that [hint.key] does not return.
func parseHint(key string) (h hint, tenant string, ok bool) {
	k := keys.Split(key)
	if k.Kind != keys.Alarm {
		return hint{}, "", false
	}
	at, rest, _ := strings.Cut(k.Rest, "/")
	writer, tenant, _ := strings.Cut(rest, "/")
	epoch, n, _ := strings.Cut(writer, "-")
	ms, _ := strconv.ParseInt(at, 10, 64) // a bad number fails the comparison below
	h.at = instant(ms)
	h.epoch, _ = strconv.ParseUint(epoch, 10, 64)
	h.n, _ = strconv.ParseUint(n, 10, 64)
	return h, tenant, tenant != "" && ms >= 0 && h.key(keys.Fleet(k.Fleet), tenant) == key
}

// write returns nil only if it has created the key. A held key may be one that is being removed.
func write(ctx context.Context, store tenure.Store, fleet keys.Fleet, key string) error {
	ask := tenure.Ask{Key: key, RequestID: rand.Text(), TTL: tenure.MinTTL}
	if err := store.Acquire(ctx, tenure.AcquireRequest{Owner: string(fleet), Asks: []tenure.Ask{ask}})[0].Err; err != nil {
		return fmt.Errorf("record the time of an alarm: %w", err)
	}
	return nil
}
