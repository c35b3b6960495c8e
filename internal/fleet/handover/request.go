package handover

import "time"

// A Kind says what the cancellation of a request would mean.
type Kind int

// The kinds of requests. Poll and Finite requests end without a cancellation.
const (
	Subscription Kind = iota // The client reconnects.
	Job                      // The next owner repeats the background work.
	Poll                     // The read has sent nothing, so the next owner repeats it.
	Finite                   // The request fails.
)

// A Request describes a running request at one instant.
type Request struct {
	Kind    Kind
	Age     time.Duration
	Timeout time.Duration // It is expected to run for at most this long. 0 means unknown.
	Silence time.Duration // It has moved no bytes for this long. For a stream, only the response counts.

	Stream bool
	Socket bool // The stream is a WebSocket.
}

func (q Request) failsIfCut() bool { return q.Kind == Finite }

// IsWork is false for an idle WebSocket.
func (l *Limits) IsWork(q Request) bool { return !q.Socket || q.Silence < l.SocketIdle }

// isLongRequest reports whether a finite request would make a move pause its tenant noticeably.
func (l *Limits) isLongRequest(q Request) bool { return q.Age >= l.LongRequest && q.Kind >= Poll }

// IsLong reports whether the end of a request can end the wait of a move.
func (l *Limits) IsLong(q Request) bool { return q.Age >= l.LongRequest }

// isLongWork reports whether a request takes too long to hold other requests for, and is not hung.
func (l *Limits) isLongWork(q Request) bool { return l.IsLong(q) && !l.wasHung(q, 0) && l.IsWork(q) }

// isLongJob reports whether a move would cancel background work that has run for a while.
func (l *Limits) isLongJob(q Request) bool { return q.Kind == Job && l.isLongWork(q) }

func (l *Limits) wasHung(q Request, ago time.Duration) bool {
	return !q.Stream && q.Silence-ago >= l.HungAfter && q.Age-ago >= q.Timeout
}
