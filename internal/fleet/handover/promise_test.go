package handover

import (
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"testing"
	"time"
)

// These tests assert the manual's promises over drawn requests. They take their limits from the manual, and
// not from the package. Package fleet runs a sample on whole fleets.

var (
	firstSeed = flag.Uint64("seed", 1, "the first seed of the drawn plays")
	seeds     = flag.Uint64("seeds", 250, "the number of drawn plays in each test")
)

type draw struct{ *rand.Rand }

// forSeeds runs a play for each seed, and fails at the first broken promise.
func forSeeds(t *testing.T, check func(draw) error) {
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		if err := check(draw{rand.New(rand.NewPCG(seed, 0))}); err != nil {
			t.Fatalf("%v\nreplay: go test -run '^%s$' -seed %d -seeds 1", err, t.Name(), seed)
		}
	}
}

// between draws each order of magnitude equally often, and each end a tenth of the time.
func (d draw) between(least, most time.Duration) time.Duration {
	share := min(max(d.Float64()*1.25-0.125, 0), 1)
	return time.Duration(float64(least) * math.Pow(float64(most)/float64(least), share)).Round(tick)
}

func oneOf[T any](d draw, choices ...T) T { return choices[d.IntN(len(choices))] }

// traffic draws the calls of up to three clients, from a minute before the decision until end.
func (d draw) traffic(longest, end time.Duration, kinds ...func(at, length time.Duration) call) (calls []call) {
	for range 1 + d.IntN(3) {
		kind, length := oneOf(d, kinds...), d.between(tick, longest)
		interval := max(d.between(length/10+tick, 2*length), 4*tick)
		varies, bursts := d.IntN(2) == 0, d.IntN(2) == 0
		for at := -time.Minute + d.between(tick, s); at < end; {
			c := kind(at, length)
			if varies {
				c.length = d.between(tick, c.length)
			}
			if at+c.length > 0 {
				calls = append(calls, c)
			}
			if bursts {
				at += time.Duration(d.ExpFloat64() * float64(interval)).Round(tick)
			} else {
				at += interval
			}
		}
	}
	if d.IntN(3) == 0 {
		calls = append(calls, oneOf(d, events, idleSocket)(-d.between(tick, time.Minute)))
	}
	return calls
}

func (d draw) newPlay(t Tenant, calls []call) *play {
	p := newPlay(t, calls)
	p.stalls = d.IntN(2) == 0
	return p
}

func nestedWrite(at, length time.Duration) call { return nested(write(at, length)) }

// shortCall is a call of another tenant that takes at most 0.5 s.
func shortCall(at, length time.Duration) call { return nestedWrite(at, min(length, s/2)) }

func (d draw) setting() setting {
	patience := oneOf(d, 5*s, 5*s, 5*s, 3*s, 20*s, 60*s)
	grace := oneOf(d, 0, 0, 5*s, 40*s, 300*s)
	limits := NewLimits(patience, grace, oneOf(d, max(20*s, grace), 2*s, -1), oneOf(d, 0, 2*s))
	return setting{limits, patience == 5*s && d.IntN(3) > 0}
}

// moveTime returns for how long the target of a move waits, with the default TTL.
func (c setting) moveTime() time.Duration {
	return 10*s + 20*c.limits.LongRequest + c.limits.Grace
}

// cutFinite returns an error if the play has failed a finite request.
func (p *play) cutFinite() error {
	for i, c := range p.cut {
		if c.Kind == Finite {
			return fmt.Errorf("a request of %v was cancelled in %v", c.length, p.cancelled[i])
		}
	}
	if len(p.failed) > 0 {
		return fmt.Errorf("a held request has failed, which arrived at %v; the holds were %v", p.failed[0].arrives, p.holds)
	}
	return nil
}

func (s span) String() string { return fmt.Sprintf("%v to %v", s.from, s.to) }

// heldInVain returns the longest time for which lifted holds have lasted in any five minutes.
func (p *play) heldInVain() (most time.Duration) {
	lifted := p.holds
	if p.moved {
		lifted = lifted[:len(lifted)-1]
	}
	for i, first := range lifted {
		var total time.Duration
		for _, h := range lifted[i:] {
			total += max(min(h.to+tick, first.from+5*time.Minute)-h.from, 0)
		}
		most = max(most, total)
	}
	return most
}

func TestBalanceFailsNoRequestAndLimitsItsPauses(t *testing.T) {
	const end = 7 * time.Minute
	var moved, stayed, lifted int
	forSeeds(t, func(d draw) error {
		c := d.setting()
		p := d.newPlay(c.apply(balance), d.traffic(oneOf(d, 20*s, 2*time.Minute), end, write, write, upload, export, nestedWrite, poll, job))
		p.Reopening = oneOf(d, 0, c.limits.LongRequest, 3*c.limits.LongRequest)
		// A slow Warm leaves only a part of the target's time.
		p.attempts(end, oneOf(d, c.moveTime(), d.between(s, c.moveTime())), oneOf(d, tick, 150*s))
		longest := 15*s + s/2
		switch {
		case !c.mayPause:
			longest = c.limits.MinFinish
		case c.limits.Grace > 0:
			longest += c.limits.Grace / 2
		}
		if pause := p.longestPause(); pause > min(longest, 30*s) {
			return fmt.Errorf("a hold has lasted for %v", pause)
		}
		if vain := p.heldInVain(); vain > 30*s {
			return fmt.Errorf("the tenant was held in vain for %v within five minutes: %v", vain, p.holds)
		}
		switch {
		case p.heldInVain() > 15*s:
			lifted++
		case p.moved:
			moved++
		default:
			stayed++
		}
		return p.cutFinite()
	})
	if uint64(min(moved, stayed, lifted)) < *seeds/100 {
		t.Errorf("the draws are one-sided: %d tenants have moved, %d have stayed, and %d were held in vain for long", moved, stayed, lifted)
	}
}

// The room is large enough for the calls that arrive during Close and Open, which any move holds.
func TestBalanceNeverOverfillsTheRoom(t *testing.T) {
	var moved, crowded int
	forSeeds(t, func(d draw) error {
		interval := d.between(tick, s)
		p := d.newPlay(defaults.apply(balance), append(d.traffic(10*s, 0, write, export), every(interval, write(-10*s, d.between(tick, 10*s)))...))
		p.Reopening = oneOf(d, 0, s/2, 2*s)
		p.room = int((p.Reopening + d.between(s, 20*s)) / interval)
		for p.now < 30*s && !p.moved {
			p.until(p.now + tick)
			if p.Held && len(p.waiting) > p.room {
				return fmt.Errorf("%d calls are held in a room for %d", len(p.waiting), p.room)
			}
		}
		switch fits := p.room > int((12*s+p.Reopening)/interval); {
		case p.moved:
			moved++
		case fits:
			return fmt.Errorf("the tenant has stayed, although a call per %v fits into a room for %d", interval, p.room)
		default:
			crowded++
		}
		return p.cutFinite()
	})
	if uint64(min(moved, crowded)) < *seeds/20 {
		t.Errorf("the draws are one-sided: %d tenants have moved, and %d have stayed", moved, crowded)
	}
}

func TestBalanceMovesATenantWithRequestsOfUpTo10Seconds(t *testing.T) {
	const within = 26 * s
	forSeeds(t, func(d draw) error {
		p := d.newPlay(defaults.apply(balance), d.traffic(10*s, within, write, write, upload, export, shortCall, poll, job))
		p.until(within)
		if !p.moved {
			return fmt.Errorf("the tenant has not moved within %v; the holds were %v", within, p.holds)
		}
		return p.cutFinite()
	})
}

// An operator's move follows the rules that a move for balance had in 0.10.0. It waits for no gap, so it may
// be lucky with requests of varying lengths. A length that always succeeds must succeed for balance too.
func TestBalanceMovesATenantThatAnOrderMovesWithoutAFailure(t *testing.T) {
	var compared int
	forSeeds(t, func(d draw) error {
		c, length := d.setting(), d.between(s/2, 29*s)
		interval := d.between(2*tick, length)
		order := newPlay(c.apply(ordered), every(interval, write(-length+tick, length)))
		order.until(c.moveTime())
		// Without a gap, a pause lasts as long as a request.
		longest := 15*s + c.limits.Grace/2
		if !c.mayPause {
			longest = c.limits.MinFinish - tick
		}
		if !order.moved || order.cutFinite() != nil || length > min(longest, 29*s) {
			return nil
		}
		compared++
		p := d.newPlay(c.apply(balance), every(interval, write(-length+tick, length)))
		p.until(c.moveTime())
		if !p.moved {
			return fmt.Errorf("with a write of %v per %v, the tenant has stayed; the holds were %v", length, interval, p.holds)
		}
		return p.cutFinite()
	})
	if uint64(compared) < *seeds/2 {
		t.Errorf("only %d plays were compared", compared)
	}
}

func TestRequiredMoveLimitsItsPause(t *testing.T) {
	forSeeds(t, func(d draw) error {
		c, reason := d.setting(), oneOf(d, reasons[1:]...)
		p := d.newPlay(c.apply(reason.Tenant), d.traffic(2*time.Minute, 10*time.Minute, write, upload, export, nestedWrite, poll, job))
		p.until(10 * time.Minute)
		longest := 16*s + s/2 + c.limits.Grace/2
		if !c.mayPause {
			longest = c.limits.MinFinish
		}
		if !p.moved || p.longestPause() > longest {
			return fmt.Errorf("%s with %+v: the holds were %v", reason.name, c, p.holds)
		}
		return nil
	})
}

// The drain gets 50 s of the 60 s, and needs 3 s to close the tenant. The manual excepts a long call of
// another tenant, which can enter late in a hold.
func TestShutdownOf60SecondsCutsNoRequestOf15Seconds(t *testing.T) {
	forSeeds(t, func(d draw) error {
		calls := d.traffic(15*s, 50*s, write, write, upload, export, shortCall, poll, job)
		if d.IntN(2) == 0 {
			calls = append(calls, d.traffic(2*time.Minute, 50*s, write, export)...)
		}
		p := d.newPlay(defaults.apply(drainOf(50*s)), calls)
		p.until(47 * s)
		if !p.moved {
			return fmt.Errorf("the drain has not ended in time; the holds were %v", p.holds)
		}
		for i, c := range p.cut {
			if c.Kind == Finite && c.length <= 15*s {
				return fmt.Errorf("a request of %v was cancelled in %v; the holds were %v", c.length, p.cancelled[i], p.holds)
			}
		}
		return nil
	})
}
