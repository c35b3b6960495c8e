package handover

import (
	"slices"
	"time"
)

// An optional move fails no request. It first waits for a gap between the tenant's requests, and then holds new
// ones if the running ones are likely to finish in time. If they do not, it lifts the hold.

const (
	// A tenant that stays is held for at most pauseBudget in any pauseWindow.
	pauseWindow = 5 * time.Minute
	pauseBudget = pauseWindow / 10
	// minBudget keeps a hold from beginning that would soon have to cancel a job, or be lifted.
	minBudget = 10 * time.Second
)

// optionalDelay returns why an optional move lets the tenant serve now, or "".
func (t Tenant) optionalDelay() Delay {
	switch obstacle := t.obstacle(); {
	case obstacle != "":
		return obstacle
	case t.Grace > 0 && t.runs(t.isLongJob):
		return forJob
	case t.runsFor(t.tolerance()):
		return forRequest
	}
	return ""
}

// obstacle returns why the tenant cannot be held, however long the move has waited, or "".
func (t Tenant) obstacle() Delay {
	switch {
	case t.runsFor(t.maxPause()), t.SinceHeld >= t.maxPause() && t.runsFor(0):
		return forRequest
	case t.Crowded, t.fillsRoom():
		return ForRoom
	case t.budget() < minBudget:
		return forBudget
	}
	return ""
}

// runsFor reports whether a request that must not be cancelled has reached an age.
func (t Tenant) runsFor(age time.Duration) bool {
	return t.runs(func(q Request) bool { return q.failsIfCut() && q.Age >= age })
}

// tolerance returns the age at which a request prevents or lifts a hold.
func (t Tenant) tolerance() time.Duration {
	limit := t.maxPause()
	if t.SinceWanted < t.GapTime || t.graceLeft() > t.earlyHold() {
		limit = t.LongRequest
	}
	switch {
	case t.LongestFinished >= limit: // The hold would probably be in vain, so only a gap will do.
		return t.ShortRequest
	case t.Held:
		return limit
	}
	// A request that has outlasted all finished ones may take any time, so the move waits for its end.
	return min(limit, t.LongestFinished+t.LongRequest)
}

// maxPause returns for how long an optional move may hold new requests.
func (t Tenant) maxPause() time.Duration {
	limit := FinishTime + t.earlyHold()
	if !t.MayPause { // The held requests must also outlast Close and Open.
		limit = max(t.LongRequest, t.MinFinish-max(t.Reopening-t.LongRequest/2, 0))
	}
	return min(limit, t.MaxPause, t.budget())
}

// LongestPause returns an upper bound of maxPause. mayPause is the value of Tenant.MayPause.
func (l *Limits) LongestPause(mayPause bool) time.Duration {
	return Tenant{Limits: l, MayPause: mayPause, LongestFinished: pauseWindow}.maxPause()
}

// budget returns the rest of pauseBudget. It leaves time for the check that lifts a hold.
func (t Tenant) budget() time.Duration { return pauseBudget - MaxCheck - t.Paused }

// fillsRoom reports whether the waiting room would overflow at its present rate, even if the tenant closed now.
func (t Tenant) fillsRoom() bool {
	filling := max(t.RoomFilling-t.AdmitAny, t.LongRequest) // At first, a hold may admit its requests.
	return t.RoomUsed*float64(filling+t.Reopening+t.LongRequest) >= float64(filling)
}

// Pauses remembers a tenant's recent holds that were lifted.
type Pauses []pause

type pause struct{ began, ended time.Time }

// Add records a hold that has just been lifted.
func (p *Pauses) Add(began, now time.Time) {
	*p = append(*p, pause{began, now})
}

// Recent returns the value for Tenant.Paused, and forgets the holds that no longer count.
func (p *Pauses) Recent(now time.Time) (total time.Duration) {
	*p = slices.DeleteFunc(*p, func(h pause) bool { return now.Sub(h.ended) > pauseWindow })
	for _, h := range *p {
		total += h.ended.Sub(h.began)
	}
	return total
}
