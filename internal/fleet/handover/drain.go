package handover

import "time"

// drainCanWait reports whether a stopping replica has time to serve the tenant until a long request ends.
func (t Tenant) drainCanWait() bool {
	switch {
	case !t.MayPause || !t.hasTimeToServe():
		return false
	case t.SinceDrain < t.MinFinish: // A request that a load balancer still sends must not be held here.
		return t.runs(t.isLongRequest)
	}
	// Without a deadline, an endless response would keep the drain from returning.
	return !t.Alone && t.DrainLeft != NoDeadline && t.DrainLeft > t.reserve() && t.runs(t.delaysDrain)
}

// delaysDrain is false for a recent request, which a hold lets finish. A busy tenant would otherwise
// always use all of the drain's time.
func (t Tenant) delaysDrain(q Request) bool {
	return t.isOld(q) && q.failsIfCut() && !t.wasHung(q, t.SinceDrain)
}

// isOld reports whether a request is older than the drain, or so old that a hold would cancel it.
func (t Tenant) isOld(q Request) bool {
	return q.Age >= min(t.SinceDrain, FinishTime+t.Grace-t.ShortRequest)
}

// reserve returns the time that a drain needs once it holds the tenant's requests.
func (t Tenant) reserve() time.Duration {
	isRecent := func(q Request) bool { return !t.isOld(q) && t.IsLong(q) && q.failsIfCut() }
	requests := FinishTime + t.earlyHold()
	if t.LongestFinished <= FinishTime && t.runs(isRecent) {
		requests = max(requests, 2*t.LongestFinished) // This replica may have to forward the held ones afterwards.
	}
	return t.LongRequest + t.AdmitAny + requests + t.CloseReserve + t.SlowClose
}

// hasTimeToServe reports whether the drain leaves FinishTime to a request that begins soon.
func (t Tenant) hasTimeToServe() bool {
	return t.DrainLeft > t.LongRequest+t.AdmitAny+FinishTime+t.CloseReserve
}
