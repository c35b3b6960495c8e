package seats

import (
	"net/http"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/bootstrap"
	"example.com/tenure/internal/httpapi"
)

const day = 24 * time.Hour

// enterPresent moves virtual time to a year in which the clock contributes to the epochs.
func enterPresent() { time.Sleep(time.Until(time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC))) }

// misdated is the transport of a host whose clock is wrong, so that all other clocks seem wrong to that host.
type misdated struct {
	http.RoundTripper
	ahead time.Duration
}

func (m misdated) RoundTrip(request *http.Request) (*http.Response, error) {
	response, err := m.RoundTripper.RoundTrip(request)
	if err == nil {
		response.Header.Set("Date", time.Now().Add(-m.ahead).UTC().Format(http.TimeFormat))
	}
	return response, err
}

// withClock starts a replica whose clock is ahead of the others'.
func (l *lab) withClock(ahead time.Duration) *replica {
	r := l.start(l.config())
	time.Sleep(tick / 2) // Replace the transport between two of the replica's steps.
	r.peers.lastSurvey() // For the race detector, this orders the write after the transport's last use.
	r.peers.web.Transport = misdated{r.peers.web.Transport, ahead}
	r.Lineage() // This orders the write before the transport's next use.
	return r
}

func (l *lab) checkBase(base uint64, now time.Time) {
	l.Helper()
	if least, most := bootstrap.EpochBase(now.Add(-time.Minute)), bootstrap.EpochBase(now.Add(time.Minute)); base < least || base > most {
		l.Errorf("epochs start at %d, want %d to %d", base, least, most)
	}
}

var afterTotalLoss = httpapi.RecoverRequest{OldCluster: UnknownCluster, LargestTTLMillis: DefaultLargestTTL.Milliseconds()}

// The lab checks that the shared key's epochs rise.
func TestEpochsRiseWhenAYoungClusterIsLostAgain(t *testing.T) {
	simulate(t, func(l *lab) {
		enterPresent()
		l.create(3)
		l.lose(l.voters()[:2]...)
		for range 3 {
			_, err := l.recover(l.running[0], httpapi.RecoverRequest{})
			l.must(err)
			time.Sleep(2 * time.Second)
			l.startMany(1)
			time.Sleep(2 * time.Second)
			l.lose(l.running[0])
		}
		_, err := l.recover(l.running[0], httpapi.RecoverRequest{})
		l.must(err)
		l.granting(time.Minute)

		l.lose(l.running...)
		_, err = l.recover(l.start(l.config()), afterTotalLoss)
		l.must(err)
		l.granting(time.Minute)
	})
}

func TestRecoveryOutvotesAWrongClock(t *testing.T) {
	for _, ahead := range []time.Duration{40 * day, -40 * day} {
		simulate(t, func(l *lab) {
			enterPresent()
			wrong := l.withClock(ahead)
			l.startMany(1)
			_, err := l.recover(wrong, afterTotalLoss)
			l.refused(err, "clocks differ by 960h")
			vouched := afterTotalLoss
			vouched.EpochAbove = 1
			_, err = l.recover(wrong, vouched)
			l.refused(err, "clocks differ by 960h")

			l.startMany(1)
			result, err := l.recover(wrong, afterTotalLoss)
			l.must(err)
			l.checkBase(result.EpochBase, time.Now().Add(-ahead))
		})
	}
}

func TestInitOutvotesAWrongClock(t *testing.T) {
	for _, ahead := range []time.Duration{40 * day, -40 * day} {
		simulate(t, func(l *lab) {
			enterPresent()
			wrong := l.withClock(ahead)
			l.startMany(1)
			_, err := wrong.Init(l.Context())
			l.refused(err, "clocks differ by 960h")

			l.create(1)
			l.checkBase(wrong.own.Epoch(), time.Now().Add(-ahead))
		})
	}
}

func TestRecoveryNeedsAnEpochOrAClock(t *testing.T) {
	simulate(t, func(l *lab) {
		r := l.start(l.config())
		_, err := l.recover(r, afterTotalLoss)
		l.refused(err, "the clock says 2000-01-01")

		request := afterTotalLoss
		request.EpochAbove = 1 << 30
		if result, err := l.recover(r, request); err != nil || result.EpochBase <= request.EpochAbove {
			l.Errorf("with --epoch-above: %+v, %v", result, err)
		}
	})
}

func TestStatedEpochKeepsItsMargin(t *testing.T) {
	simulate(t, func(l *lab) {
		enterPresent()
		request := afterTotalLoss
		request.EpochAbove = bootstrap.EpochBase(time.Now())
		result, err := l.recover(l.start(l.config()), request)
		if err != nil || result.EpochBase < request.EpochAbove+bootstrap.UnwrittenEpochs {
			l.Errorf("above %d: %+v, %v", request.EpochAbove, result, err)
		}
	})
}

func TestRestartedSpareRemembersTheEpochs(t *testing.T) {
	simulate(t, func(l *lab) {
		l.create(4)
		spare := l.spares()[0]
		spare.HandOver() // This keeps the spare from taking a seat.
		l.lose(l.voters()[:2]...)
		_, err := l.recover(l.voters()[0], httpapi.RecoverRequest{EpochAbove: 1 << 40})
		l.must(err)
		l.granting(time.Minute)
		time.Sleep(time.Second)

		l.lose(l.running...)
		_, err = l.recover(l.start(spare.cfg), httpapi.RecoverRequest{})
		l.must(err)
		l.granting(time.Minute)
	})
}

func TestRestartedSpareRemembersLaterEpochs(t *testing.T) {
	simulate(t, func(l *lab) {
		const later = 1 << 40
		l.create(4)
		spare := l.spares()[0]
		spare.local.view.RaiseLimits(httpapi.Lineage{HighestEpoch: later}) // as if it had read this from a voter
		time.Sleep(time.Second)

		l.lose(l.running...)
		result, err := l.recover(l.start(spare.cfg), httpapi.RecoverRequest{})
		l.must(err)
		if result.EpochBase <= later {
			l.Errorf("epochs start at %d, want above %d", result.EpochBase, uint64(later))
		}
	})
}

func TestNoClockExhaustsTheEpochs(t *testing.T) {
	if base := bootstrap.EpochBase(time.Date(200_000, 1, 1, 0, 0, 0, 0, time.UTC)); base == 0 || base > tenure.MaxEpoch/100 {
		t.Errorf("the base is %d", base)
	}
}
