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
	slices.SortStableFunc(l.Events, func(a, b history.Event) int { return cmp.Compare(a.T, b.T) })
	l.Events = append(l.Events, history.Event{T: max(30100*ms, l.Events[len(l.Events)-1].T), Kind: history.End})
	return check.Judge(&l.History)
}

func outcome(j check.Judgement) string {
	if j.Verdict == check.Violated {
		return j.Violations()[0].Rule
	}
	return string(j.Verdict)
}

func TestJobs(t *testing.T) {
	// r1's job runs from 20 s to 24 s, and r2 starts one in the middle of it.
	during := func(kind, target string, from, to time.Duration) func(*workLog) {
		return func(l *workLog) {
			for i := range time.Duration(10) {
				l.job("r1", 100+i, 4100)
				l.job("r2", 4100+i, 8100)
			}
			l.job("r3", 9000, 9150) // One short job must change nothing.
			l.job("r1", 20000, 24000)
			l.job("r2", 22000, 26000)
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
		"a stall of the machine":      {during(history.Stall, "", 22000, 23900), "valid"},
	} {
		l := new(workLog)
		c.play(l)
		if j := l.judge(history.Terms{Done: true}); outcome(j) != c.want {
			t.Errorf("%s: got %s, want %s: %q", name, outcome(j), c.want, j.Reasons)
		}
	}
}

// The job prints its end after a release that waits for the server.
func TestDelayedReleaseIsNoOverlap(t *testing.T) {
	for _, c := range []struct{ kind, target, want string }{
		{"partition", "db>r1", "valid"},
		{"partition", "r1>db", "valid"},
		{"half-open", "r1>db", "valid"},
		{"slow", "r1>db", "valid"},
		{"server-restart", "db", "valid"},
		{"command", "", "valid"},
		{"partition", "db>r3", "K4"},
		{"rollout", "r1", "K4"},
	} {
		l := new(workLog)
		l.turns(0, 0)
		l.job("r1", 20000, 24000)
		l.job("r2", 22000, 22300)
		l.faultAt(c.kind, c.target, 20100, 23990)
		if j := l.judge(history.Terms{Done: true}); outcome(j) != c.want {
			t.Errorf("%s of %s: got %s, want %s: %q", c.kind, c.target, outcome(j), c.want, j.Reasons)
		}
	}
}

// r1 resumes a late job at 20.03 s, while a pause holds the job of r2 open. Then a third job starts.
func TestHeldJob(t *testing.T) {
	for name, c := range map[string]struct {
		third        string
		start, usual time.Duration
		held, want   string
	}{
		"the lock was released":           {"r3", 20100, 300, "r2-20000", "K4"},
		"the late replica takes it again": {"r1", 20300, 300, "r2-20000", "K4"},
		"a thread may have an old grant":  {"r1", 20060, 300, "r2-20000", "valid"},
		"the lock may have expired":       {"r3", 20900, 300, "r2-20000", "valid"},
		"the held job may have unlocked":  {"r3", 20100, 50, "r2-20000", "valid"},
		"the pause was for another job":   {"r3", 20100, 300, "r2-19000", "valid"},
		"an ordinary pause":               {"r3", 20100, 300, "", "valid"},
	} {
		l := new(workLog)
		for from := time.Duration(1000); from < 13000; from += 400 {
			l.job("r3", from, from+c.usual)
		}
		l.job("r3", 15000, 15020) // One short job must change nothing.
		l.job("r1", 18000, 20050)
		l.faultAt("pause-holder", "r1", 18020, 20030)
		l.job("r2", 20000, 22010)
		l.faultAt("pause-holder", "r2", 20020, 22000)
		l.Faults[1].Event.Req = c.held
		l.job(c.third, c.start, c.start+500)
		if j := l.judge(history.Terms{Version: 9, Done: true}); outcome(j) != c.want {
			t.Errorf("%s: got %s, want %s: %q", name, outcome(j), c.want, j.Reasons)
		}
	}
}

func TestOverloadCanExplainALateEnd(t *testing.T) {
	for _, c := range []struct {
		firstEnd, secondStart time.Duration
		want                  string
	}{{20600, 20300, "unknown"}, {21500, 20300, "K4"}, {20300, 20020, "K4"}} {
		l := new(workLog)
		l.Events = append(l.Events, history.Event{Kind: history.Note, F: history.Overloaded, Msg: "overloaded"})
		l.turns(0, 0)
		l.job("r3", 15000, 15020) // One short job must change nothing.
		l.job("r1", 20000, c.firstEnd)
		l.job("r2", c.secondStart, c.secondStart+300)
		if j := l.judge(history.Terms{Done: true}); outcome(j) != c.want {
			t.Errorf("%+v: got %s: %q", c, outcome(j), j.Reasons)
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

func TestExcusedOverlapHasItsReason(t *testing.T) {
	for _, c := range []struct {
		kind, target string
		from, to     time.Duration
		want         string
	}{
		{"pause-holder", "r1", 20100, 23900, "a pause hit the job of r1"},
		{"kill-holder", "r1", 20100, 23900, "a kill hit the job of r1"},
		{"pause-holder", "r2", 19000, 22030, "r2 may have got its lock late (pause)"},
		{"partition", "db>r2", 19000, 21990, "r2 may have got its lock late (partition)"},
		{"partition", "r1>db", 20100, 23900, "r1 may have printed its end late (partition)"},
		{history.Stall, "", 22000, 23900, "the machine stalled"},
	} {
		l := new(workLog)
		l.turns(3, 50)
		l.job("r1", 20000, 24000)
		l.job("r2", 22000, 22500)
		l.faultAt(c.kind, c.target, c.from, c.to)
		j := l.judge(history.Terms{Done: true})
		work := j.Findings[len(j.Findings)-1]
		if j.Verdict != check.Valid || work.Reason != "r1 and r2 overlapped for 0.5s at 22.0s: "+c.want {
			t.Errorf("%+v: got %s with %q", c, j.Verdict, work.Reason)
		}
	}
}
