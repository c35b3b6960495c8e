package local

import "time"

// timing holds the time limits that follow from Patience. Patience itself is how long a
// request waits for its tenant, and how long a cancelled callback may take to return.
type timing struct {
	moment       time.Duration // that an ordinary request is expected to take at most
	holdCheck    time.Duration // between two checks of a held tenant's requests
	grace        time.Duration // for running requests, so that held ones can still be served
	longWork     time.Duration // after which Config.Grace serves other requests beside a running one
	reliefAny    time.Duration // for which a stalled hold may admit any request
	reliefNested time.Duration // for which it may admit nested requests
	slowOwner    time.Duration // after which requests go to an owner that has not handed over

	handOver    time.Duration // that a drain keeps after its requests, to close and release their tenants
	refusalTime time.Duration // that it keeps to refuse the requests that still wait
	lateRenewal time.Duration // after a crash, within which the last renewal may still be granted

	wakeWait time.Duration // for a turn, during a burst
	shedWait time.Duration // for a turn, during an overload

	fastClose  time.Duration // the longest Close that raises the limit
	closeStall stall         // for calls of Close that may hang
	openStall  stall         // the same for Exists and Open

	idleDrain time.Duration // that Drain waits for idle tenants to close
	stopWait  time.Duration // that Wait waits after the last tenant has got its turn to close
}

func newTiming(patience time.Duration) timing {
	return timing{
		moment: patience / 50, holdCheck: max(patience/100, time.Millisecond), grace: patience * 4 / 5,
		reliefAny: patience / 5, reliefNested: patience * 3 / 5, slowOwner: patience / 50,
		wakeWait: patience * 4 / 5, shedWait: patience / 10,
		handOver: patience * 3 / 5, refusalTime: patience * 3 / 10, lateRenewal: patience / 20,
		longWork:   patience / 5,
		fastClose:  patience / 5,
		closeStall: stall{after: 2 * patience, request: 2 * patience, all: 2 * patience},
		openStall:  stall{after: 3 * patience, request: patience * 2 / 5, all: 3 * patience},
		idleDrain:  patience / 5, stopWait: 3 * patience,
	}
}
