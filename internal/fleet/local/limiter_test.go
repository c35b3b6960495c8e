package local

import (
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// A limiterTest names the calls of a limiter. The test holds the lock except while it sleeps.
type limiterTest struct {
	*testing.T
	limiter
	turns   map[string]*turn
	started []string
}

func testLimiter(t *testing.T, base int, test func(*limiterTest)) {
	synctest.Test(t, func(t *testing.T) {
		l := &limiterTest{T: t, turns: make(map[string]*turn)}
		l.mu = new(sync.Mutex)
		l.base = base
		l.stall = stall{after: 15 * time.Second, request: 2 * time.Second, all: time.Second}
		l.mu.Lock()
		defer l.mu.Unlock()
		test(l)
	})
}

// queue requests a turn for each letter of names.
func (l *limiterTest) queue(c class, names string) {
	for _, name := range strings.Split(names, "") {
		l.turns[name] = l.request(c, func(*turn) { l.started = append(l.started, name) })
	}
}

func (l *limiterTest) sleep(d time.Duration) {
	l.mu.Unlock()
	defer l.mu.Lock()
	time.Sleep(d)
	synctest.Wait()
}

// expect checks which calls have started since the last check, and in which order.
func (l *limiterTest) expect(names string) {
	l.Helper()
	if got := strings.Join(l.started, ""); got != names {
		l.Fatalf("started %q, want %q", got, names)
	}
	l.started = nil
}

func TestLimiterStartsCallsByClass(t *testing.T) {
	testLimiter(t, 1, func(l *limiterTest) {
		l.queue(bulk, "0")
		l.queue(background, "gh")
		l.queue(interactive, "fe")
		l.queue(bulk, "cd")
		l.queue(urgent, "ab")
		l.expect("0")
		last := "0"
		for _, next := range strings.Split("abcdefgh", "") {
			l.turns[last].end()
			l.expect(next)
			last = next
		}
	})
}

func TestLimiterKeepsHalfFromBackgroundWork(t *testing.T) {
	testLimiter(t, 4, func(l *limiterTest) {
		l.queue(background, "abc")
		l.expect("ab")
		l.queue(interactive, "xyz")
		l.expect("xy")
		l.turns["a"].end()
		l.expect("z")
		l.turns["x"].end()
		l.turns["y"].end()
		l.expect("")
		l.turns["z"].end()
		l.expect("c")
	})
}

func TestLimiterExceedsItsLimitOnlyOnDemand(t *testing.T) {
	testLimiter(t, 1, func(l *limiterTest) {
		l.queue(bulk, "abcd")
		l.queue(nested, "n")
		l.expect("an")
		l.turns["c"].hurry()
		l.turns["c"].hurry()
		l.expect("c")
		l.turns["b"].end() // This withdraws a queued turn.
		l.lift()
		l.queue(background, "e")
		l.expect("de")
	})
}

func TestLimiterEndsATurnOnce(t *testing.T) {
	testLimiter(t, 1, func(l *limiterTest) {
		l.queue(bulk, "abc")
		l.turns["a"].complete(true)
		l.turns["a"].complete(true)
		l.turns["a"].end()
		l.turns["absent"].end()
		l.expect("ab")
		if l.running.Len() != 1 || l.excused != 0 || l.waiting() != 1 {
			l.Errorf("%d running, %d excused, %d waiting", l.running.Len(), l.excused, l.waiting())
		}
	})
}

func TestLimiterLetsAStartEndItsTurn(t *testing.T) {
	testLimiter(t, 1, func(l *limiterTest) {
		l.queue(bulk, "a")
		l.request(bulk, (*turn).end)
		l.queue(bulk, "bc")
		l.turns["a"].end()
		l.expect("ab")
	})
}

func TestLimiterAdaptsDuringABacklog(t *testing.T) {
	testLimiter(t, 1, func(l *limiterTest) {
		l.max = 3
		l.fast = time.Second
		l.queue(bulk, "abcdefghi")
		l.expect("a")
		for _, step := range [][2]string{{"a", "bc"}, {"b", "de"}, {"c", "f"}} {
			l.turns[step[0]].complete(true)
			l.expect(step[1])
		}
		l.turns["d"].complete(false)
		l.expect("")
		l.sleep(2 * time.Second)
		l.turns["e"].complete(true) // This call counts as slow.
		l.expect("")
		l.turns["f"].end()
		l.expect("g")
	})
}

func TestLimiterExcusesCallsThatHang(t *testing.T) {
	for c, after := range map[class]time.Duration{bulk: 15 * time.Second, urgent: 2 * time.Second} {
		testLimiter(t, 4, func(l *limiterTest) {
			l.queue(c, "abcdefghij")
			l.sleep(after - time.Millisecond)
			l.expect("abcd")
			l.sleep(time.Millisecond)
			l.expect("e")
			l.sleep(time.Hour)
			l.expect("f") // Only 50% more calls start, because the store may be the cause.
			l.turns["a"].end()
			l.expect("g")
			l.turns["g"].complete(true) // A fast success shows that the store is not the cause.
			if !slices.Contains(l.started, "j") {
				l.Errorf("started %v", l.started)
			}
		})
	}
}

func TestLimiterExcusesNothingWhileSlowCallsSucceed(t *testing.T) {
	testLimiter(t, 2, func(l *limiterTest) {
		l.queue(bulk, "0abcde")
		l.expect("0a")
		for _, step := range [][2]string{{"a", "b"}, {"b", "c"}, {"c", "d"}} {
			l.sleep(10 * time.Second)
			l.expect("")
			l.turns[step[0]].complete(true)
			l.expect(step[1])
		}
	})
}
