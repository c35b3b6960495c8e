package check_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"example.com/tenure/jepsen-lite/check"
	"example.com/tenure/jepsen-lite/history"
)

// A mix generates the history of correct jobs, which print their end after they have released their lock.
// Each job has its own replica, so that a fault hits only one job. Times are in milliseconds.
type mix struct {
	workLog
	rng   *rand.Rand
	kinds []time.Duration // The lengths are in ascending order.
	now   time.Duration
}

// newMix draws up to four kinds of jobs, from empty ones to those of three TTLs. The shortest kind
// has at least a tenth of the jobs, and one of them runs without a fault.
func newMix(seed uint64) *mix {
	m := &mix{rng: rand.New(rand.NewPCG(seed, 0)), now: 1000}
	for range 1 + m.rng.IntN(4) {
		m.kinds = append(m.kinds, pick(m.rng, time.Duration(0), 0, 100, 300, 800, 1000, 2000, 3000, 6000))
	}
	slices.Sort(m.kinds)
	total := 10 + m.rng.IntN(pick(m.rng, 20, 100))
	short := (total+9)/10 + m.rng.IntN(pick(m.rng, 1, total/2))
	hitShare := pick(m.rng, 0.05, 0.2, 0.5)
	for _, i := range m.rng.Perm(total) {
		length := m.kinds[len(m.kinds)-1]
		if i < short {
			length = m.kinds[0]
		} else if m.rng.IntN(5) == 0 {
			length = pick(m.rng, m.kinds...)
		}
		if i > 0 && m.rng.Float64() < hitShare {
			m.disturbed(length)
		} else {
			m.run(length, length)
		}
	}
	m.now += 20000
	return m
}

func pick[T time.Duration | int | float64 | string](rng *rand.Rand, choices ...T) T {
	return choices[rng.IntN(len(choices))]
}

func (m *mix) upTo(limit time.Duration) time.Duration {
	return time.Duration(m.rng.Int64N(int64(limit) + 1))
}

// run adds a job whose successor starts after locked, and returns the job's replica and its start.
func (m *mix) run(locked, printed time.Duration) (replica string, start time.Duration) {
	replica = fmt.Sprint("r", len(m.Events))
	start = m.now
	m.job(replica, start, start+printed)
	m.now += locked + m.upTo(50)
	return replica, start
}

// disturbed adds a job whose last line a fault delays.
func (m *mix) disturbed(length time.Duration) {
	switch m.rng.IntN(3) {
	case 0: // The release waits until the fault ends.
		printed := length + 300 + m.upTo(5000)
		replica, start := m.run(length, printed)
		m.faultAt(pick(m.rng, "partition", "half-open", "slow"), "db>"+replica, start+m.upTo(length), start+printed-10)
	case 1: // The release times out. The sum is not the length of a kind, which would be the history of a faulty job.
		printed := length + 50 + 100*m.upTo(40)
		replica, start := m.run(length, printed)
		m.faultAt("partition", "db>"+replica, start+m.upTo(length), start+printed+m.upTo(2000))
	default: // A scenario holds the job open, unless it has already released its lock.
		printed := max(length, 1020)
		locked := printed
		if length <= 100 {
			locked = length
		}
		replica, start := m.run(locked, printed)
		m.faultAt("pause-holder", replica, start+min(length, 100)+5, start+1010)
		m.Faults[len(m.Faults)-1].Event.Req = m.Events[len(m.Events)-1].Req
	}
}

// plant adds a job that is partitioned at cutAt, and a rival that starts at rivalAt. It returns the
// beginning of the line that would excuse their overlap.
func (m *mix) plant(length, cutAt, rivalAt time.Duration) string {
	replica, start := m.run(rivalAt, length)
	m.faultAt("partition", replica+">db", start+cutAt, start+length+2000)
	rival, _ := m.run(length, length)
	m.faultAt("partition", replica+">"+rival, start+cutAt, start+length+4000) // The replicas may be the lock's cluster.
	return replica + " and " + rival + " overlapped"
}

func (m *mix) verdict() (result, excused string) {
	j := m.judge(history.Terms{Version: 9, Done: true})
	return outcome(j), j.Findings[len(j.Findings)-1].Reason
}

const mixes = 500

func TestCorrectJobsOfAnyMixAreValid(t *testing.T) {
	for seed := range uint64(mixes) {
		m := newMix(seed)
		if got, _ := m.verdict(); got != string(check.Valid) {
			t.Fatalf("seed %d, kinds %d: got %s", seed, m.kinds, got)
		}
	}
}

func TestOverlapWithoutAFaultIsFoundInAnyMix(t *testing.T) {
	for seed := range uint64(mixes) {
		m := newMix(seed)
		length := max(300, pick(m.rng, m.kinds...))
		m.run(m.upTo(length-300), length)
		m.run(length, length)
		if got, _ := m.verdict(); got != "K4" {
			t.Fatalf("seed %d, kinds %d: got %s", seed, m.kinds, got)
		}
	}
}

func TestOverlapDuringAFaultIsFoundOrExcused(t *testing.T) {
	for seed := range uint64(mixes) {
		m := newMix(seed)
		length := max(300, pick(m.rng, m.kinds...))
		cutAt := m.upTo(length - 300)
		rivalAt := m.upTo(length - 300)
		line := m.plant(length, cutAt, rivalAt)
		provable := rivalAt+300 <= max(cutAt, m.kinds[0])
		if got, excused := m.verdict(); got != "K4" && (provable || !strings.Contains(excused, line)) {
			t.Fatalf("seed %d, kinds %d, a job of %d that is cut at %d, and a rival at %d: got %s with %q", seed, m.kinds, length, cutAt, rivalAt, got, excused)
		}
	}
}

// Of 25 jobs, most take three TTLs. One of them ignores the loss of its lock.
func TestShortJobsHideALostLockOnlyIfTheyCanExplainIt(t *testing.T) {
	for name, c := range map[string]struct {
		short int
		fault string // It ends the short jobs.
		cutAt time.Duration
		want  string
	}{
		"one job fails":                        {1, "", 20, "K4"},
		"a rollout aborts many jobs":           {6, "rollout", 20, "K4"},
		"the job has outlasted the short ones": {8, "", 1000, "K4"},
		"the job can be a short one":           {8, "", 20, "valid"},
		"the job can complete their tenth":     {2, "", 20, "valid"},
	} {
		m := &mix{rng: rand.New(rand.NewPCG(1, 0)), now: 1000}
		for range c.short {
			replica, start := m.run(100, 100)
			if c.fault != "" {
				m.faultAt(c.fault, replica, start+90, start+2000)
			}
		}
		for range 23 - c.short {
			m.run(6000, 6000)
		}
		m.plant(6000, c.cutAt, c.cutAt+2000)
		if got, _ := m.verdict(); got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}
