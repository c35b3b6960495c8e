package check_test

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"example.com/tenure/jepsen-lite/check"
	"example.com/tenure/jepsen-lite/history"
)

func (l *workLog) job(replica string, from, to time.Duration) {
	id := fmt.Sprint(replica, "-", int(from))
	l.line(replica, "work", id, from)
	l.line(replica, "work", id, to)
	l.Events[len(l.Events)-1].F = history.Done
}

func (l *workLog) faultAt(kind, target string, from, to time.Duration) {
	l.fault(kind, from, to)
	l.Faults[len(l.Faults)-1].Event.Targets = []string{target}
}

// turns adds 40 jobs of 300 ms on two replicas. Each of the first few overlaps the next one.
func (l *workLog) turns(overlapping int, overlap time.Duration) {
	for i := range 40 {
		from := 100 + 300*time.Duration(i)
		to := from + 300
		if i < overlapping {
			to += overlap
		}
		l.job([]string{"r1", "r2"}[i%2], from, to)
	}
}

func (l *workLog) judge(terms history.Terms) check.Judgement {
	terms.Arena, terms.TTL, terms.Available, terms.Tells = "fleet", 2*time.Second, time.Minute, []string{history.TellsWork}
	l.Terms = &terms
	l.Events = append(l.Events, history.Event{T: 30100 * ms, Kind: history.End})
	slices.SortStableFunc(l.Events, func(a, b history.Event) int { return cmp.Compare(a.T, b.T) })
	return check.Judge(&l.History)
}

func outcome(j check.Judgement) string {
	if j.Verdict == check.Violated {
		return j.Violations()[0].Rule
	}
	return string(j.Verdict)
}

func TestJobs(t *testing.T) {
	// r1's job runs from 20 s to 24 s, and r2 has one in its second half.
	during := func(kind, target string, from, to time.Duration) func(*workLog) {
		return func(l *workLog) {
			l.turns(0, 0)
			l.job("r1", 20000, 24000)
			l.job("r2", 22000, 23000)
			l.faultAt(kind, target, from, to)
		}
	}
	for name, c := range map[string]struct {
		play func(*workLog)
		want string
	}{
		"turns":                       {func(l *workLog) { l.turns(0, 0) }, "valid"},
		"some late ends":              {func(l *workLog) { l.turns(9, 50) }, "valid"},
		"short overlaps of most jobs": {func(l *workLog) { l.turns(30, 50) }, "K4"},
		"ends just after the release": {func(l *workLog) { l.turns(40, 15) }, "valid"},
		"one long overlap":            {func(l *workLog) { l.turns(1, 250) }, "K4"},
		"two jobs on one replica":     {func(l *workLog) { l.job("r1", 100, 3000); l.job("r1", 200, 3000) }, "valid"},
		"a job without an end":        {func(l *workLog) { l.line("r3", "work", "aborted", 50); l.turns(0, 0) }, "valid"},
		"no ends":                     {func(l *workLog) { l.print("r1", 100, 9000, 100) }, "unknown"},
		"a pause in the job":          {during("pause-holder", "r1", 20500, 23500), "valid"},
		"a pause before its start":    {during("pause-holder", "r1", 17000, 19990), "valid"},
		"an earlier pause":            {during("pause-holder", "r1", 15000, 18000), "K4"},
		"a pause of a third replica":  {during("pause-holder", "r3", 20500, 23500), "K4"},
		"a kill in the job":           {during("kill-holder", "r1", 20500, 23500), "valid"},
		"a restart before its start":  {during("kill-holder", "r1", 17000, 19990), "K4"},
		"a grant that was held":       {during("partition", "db>r1", 17000, 20010), "valid"},
		"a grant that was slow":       {during("slow", "db>r1", 17000, 29000), "valid"},
		"a start without a grant":     {during("partition", "db>r1", 17000, 29000), "K4"},
		"a partition in the job":      {during("partition", "db>r1", 20500, 23500), "K4"},
		"a shutdown in the job":       {during("rollout", "r1", 20500, 24500), "K4"},
		"a stall of the machine":      {during(history.Stall, "", 22000, 22900), "valid"},
	} {
		l := new(workLog)
		c.play(l)
		if j := l.judge(history.Terms{Done: true}); outcome(j) != c.want {
			t.Errorf("%s: got %s, want %s: %q", name, outcome(j), c.want, j.Reasons)
		}
	}
}

func TestOnceCountsOnlyTheStartsOfJobs(t *testing.T) {
	for repeated, want := range map[bool]string{false: "valid", true: "K3"} {
		l := new(workLog)
		l.turns(0, 0)
		if repeated {
			l.line("r2", "work", "r1-100", 20000)
		}
		if j := l.judge(history.Terms{Done: true, Once: true}); outcome(j) != want {
			t.Errorf("got %s, want %s: %q", outcome(j), want, j.Reasons)
		}
	}
}

func TestOverlapIsFollowedToItsEnd(t *testing.T) {
	l := new(workLog)
	l.print("r1", 100, 8800, 50)
	l.print("r2", 6020, 30000, 50)
	j := l.judge(history.Terms{Period: 50 * ms})
	if found := j.Violations(); len(found) != 1 || !strings.Contains(found[0].Sentence, "from 6.020000s to at least 8.820000s") || found[0].To != 6250*ms {
		t.Errorf("want one overlap of 2.8 s that is dated at its proof, got %+v", found)
	}
}

func TestOverloadExplainsOnlyAnUnknownVerdict(t *testing.T) {
	for _, want := range []check.Verdict{check.Valid, check.Unknown} {
		l := new(workLog)
		l.Events = append(l.Events, history.Event{Kind: history.Note, F: history.Overloaded, Msg: "overloaded"})
		if want == check.Valid {
			l.turns(0, 0)
		}
		if j := l.judge(history.Terms{Done: true}); j.Verdict != want || slices.Contains(j.Reasons, "overloaded") != (want == check.Unknown) {
			t.Errorf("got %s for %q, want %s", j.Verdict, j.Reasons, want)
		}
	}
}
