//go:build linux || darwin

package host_test

import (
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"example.com/tenure/internal/longtest"
)

// A reminder is the one alarm of a tenant, in a store that all applications share.
type reminder struct {
	mu    sync.Mutex
	due   time.Time
	fired int
}

// script schedules the reminder with ?in=DURATION, and reports it in every response.
// A repeated request leaves a pending reminder as it is, because the host keeps the earlier time.
func (r *reminder) script(c call) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	if in, err := time.ParseDuration(c.FormValue("in")); err == nil && r.due.IsZero() {
		r.due = time.Now().Add(in)
	}
	if c.control == "alarm" && !r.due.IsZero() {
		if time.Now().Before(r.due) {
			c.at.t.Errorf("the alarm is %v early", time.Until(r.due))
		}
		r.due, r.fired = time.Time{}, r.fired+1
	}
	if !r.due.IsZero() {
		c.setAlarm(r.due)
	}
	return 0
}

func (r *reminder) await(t *testing.T, times int) {
	t.Helper()
	eventually(t, "the reminder has fired", func() bool { r.mu.Lock(); defer r.mu.Unlock(); return r.fired == times })
}

// Nothing but the alarm wakes the tenant.
func TestAcknowledgedAlarmIsNeitherLostNorEarly(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]func(*replica){
		"sleep":              func(*replica) {},
		"drain":              func(r *replica) { _ = r.process.Signal(syscall.SIGTERM) },
		"application killed": func(r *replica) { r.signalApp(syscall.SIGKILL) },
		"host killed":        func(r *replica) { _ = r.process.Kill() },
		"host paused":        func(r *replica) { _ = r.process.Signal(syscall.SIGSTOP) },
	} {
		t.Run(name, func(t *testing.T) {
			var r reminder
			s := newSite(t, r.script, "--ttl", "2s", "--idle", "200ms")
			all := map[string]*replica{"a": s.launch("a"), "b": s.start("b")}
			fault(all[all["a"].ready().retry("/notes/x?in=1500ms").header.Get("Replica")])
			r.await(t, 1)
			eventually(t, "the hint is removed", func() bool { return s.hints() == 0 })
		})
	}
}

func TestRequestDuringAnAlarm(t *testing.T) {
	var r reminder
	p := newPause(t)
	s := newSite(t, func(c call) int {
		r.script(c)
		if c.control == "alarm" {
			p.wait(c) // its response, which has no alarm, is outdated when it arrives
		}
		return 0
	})
	a := s.start("a")
	a.expect("/notes/x?in=0s", 204)
	receive(t, p.reached)
	a.expect("/notes/x?in=300ms", 204)
	p.resume()
	r.await(t, 2)
}

func TestRequestCannotPostponeAnAlarm(t *testing.T) {
	var failed atomic.Bool
	s := newSite(t, func(c call) int {
		if in, err := time.ParseDuration(c.FormValue("in")); err == nil {
			c.setAlarm(time.Now().Add(in))
		}
		if c.control == "alarm" && !failed.Swap(true) {
			return 500
		}
		return 0
	})
	a := s.start("a")
	for _, path := range []string{"/notes/x?in=300ms", "/notes/x?in=1h", "/notes/x"} {
		a.expect(path, 204)
	}
	eventually(t, "the failed alarm is repeated", func() bool { return len(s.seen("alarm")) == 2 })
}

func TestAlarmErasesItsTenant(t *testing.T) {
	var erases atomic.Int32
	s := newSite(t, func(c call) int {
		if c.control == "erase" && erases.Add(1) == 1 {
			return 500
		}
		c.setAlarm(time.Now())
		if c.control == "alarm" {
			c.set("Tenure-Then", "erase")
		}
		return 0
	})
	s.start("a").post("/notes/x")
	eventually(t, "the deletion is repeated", func() bool { return erases.Load() >= 2 && s.hints() == 0 })
}

// A request during the call reports the work as due again.
func TestAlarmErasesOnce(t *testing.T) {
	var erased atomic.Bool
	p := newPause(t)
	s := newSite(t, func(c call) int {
		switch {
		case c.control == "erase":
			erased.Store(true)
		case c.control == "alarm":
			p.wait(c)
			c.set("Tenure-Then", "erase")
		case c.control == "request" && !erased.Load():
			c.setAlarm(time.Now())
		}
		return 0
	})
	a := s.start("a")
	a.expect("/notes/x", 204)
	receive(t, p.reached)
	a.expect("/notes/x", 204)
	p.resume()
	eventually(t, "the tenant is deleted", func() bool { return erased.Load() && s.hints() == 0 })
	a.retry("/notes/x")
	if alarms, erases := len(s.seen("alarm")), len(s.seen("erase")); alarms != 1 || erases != 1 {
		t.Errorf("%d alarm calls and %d erase calls, want 1 each", alarms, erases)
	}
}

func TestHungAlarmReopensItsTenant(t *testing.T) {
	var r reminder
	var hung atomic.Bool
	s := newSite(t, func(c call) int {
		if c.control == "alarm" && !hung.Swap(true) {
			<-c.Context().Done()
			return 0
		}
		return r.script(c)
	}, "--alarm-timeout", "500ms")
	s.start("a").expect("/notes/x?in=0s", 204)
	r.await(t, 1)
	if len(s.seen("open x")) < 2 {
		t.Error("the tenant was not reopened")
	}
}

func TestAlarmErasesOnlyAfterSync(t *testing.T) {
	var alarms atomic.Int32
	s := newSite(t, func(c call) int {
		if c.control != "alarm" {
			c.setAlarm(time.Now())
		} else if alarms.Add(1) == 1 {
			breakDatabase(t, c)
			c.set("Tenure-Then", "erase")
		}
		return 0
	})
	s.start("a").post("/notes/x")
	eventually(t, "the alarm has an effect", func() bool { return alarms.Load() > 1 || len(s.seen("erase")) > 0 })
	s.want("erase")
}

func TestInvalidOrdersAreNotAcknowledged(t *testing.T) {
	s := newSite(t, func(c call) int {
		for name, values := range c.URL.Query() {
			c.ResponseWriter.Header()[name] = values
		}
		return 0
	})
	a := s.start("a")
	const valid = "2030-01-31T09:00:00Z"
	for _, header := range []url.Values{
		{"Tenure-Alarm": {strconv.Itoa(1e9)}}, {"Tenure-Alarm": {"0001-01-01T00:00:00Z"}},
		{"Tenure-Alarm": {valid, valid}}, {"Tenure-Then": {"delete"}},
	} {
		a.expect("/notes/x?"+header.Encode(), 500)
	}
}

func TestStoredInvalidAlarmIsAProblem(t *testing.T) {
	longtest.Require(t)
	var repaired atomic.Bool
	s := newSite(t, func(c call) int {
		if c.URL.RawQuery == "repair" {
			repaired.Store(true)
		} else if !repaired.Load() {
			c.set("Tenure-Alarm", "2030-01-31 09:00:00")
		}
		return 0
	})
	a := s.start("a")
	a.expect("/notes/x", 204)
	eventually(t, "the status names the time", func() bool { return s.hasProblem("alarm", "2030-01-31 09:00:00") })
	a.expect("/notes/x", 204)
	a.expect("/notes/x?repair", 204)
	eventually(t, "the problem has ended", func() bool { return !s.hasProblem("alarm", "") })
	s.want("alarm")
}

func TestOpenWithoutTheHeaderKeepsTheAlarm(t *testing.T) {
	longtest.Require(t)
	s := newSite(t, func(c call) int {
		if c.URL.RawQuery == "set" {
			c.setAlarm(time.Now().Add(time.Second))
		} else if c.control == "open" && c.owner == "cancelled" {
			c.set("Tenure-Alarm", "none")
		}
		return 0
	}, "--idle", "50ms")
	a := s.start("a")
	a.expect("/notes/cancelled?set", 204)
	a.expect("/notes/x?set", 204)
	s.await("close cancelled")
	s.await("a alarm x")
	eventually(t, "the hints are removed", func() bool { return s.hints() == 0 })
	if calls := s.seen(" x"); slices.Index(calls, "a alarm x") > 4 { // open, request, close and open
		t.Errorf("the first wake did not run the alarm: %q", calls)
	}
	if len(s.seen("open x")) > 1 && !strings.Contains(a.output(), "the response to open has no Tenure-Alarm") {
		t.Error("no warning")
	}
	if len(s.seen("open cancelled")) > 1 { // on a busy machine it may not have slept in time
		s.want("alarm cancelled")
	}
}

func TestJobs(t *testing.T) {
	const slow, flaky = "name=slow&key=a%20b", "name=flaky&timeout=60000"
	var alarms, attempts atomic.Int32
	var repaired atomic.Bool
	p := newPause(t)
	s := newSite(t, func(c call) int {
		switch job := c.Request.Header.Get("Tenure-Job"); {
		case c.control == "request":
			c.setAlarm(time.Now())
		case c.control == "alarm" && !repaired.Load():
			c.ResponseWriter.Header()["Tenure-Start"] = []string{slow, flaky}
			if alarms.Add(1) > 1 {
				c.set("Tenure-Failing", "no%20mail")
			}
		case job == slow:
			p.wait(c)
			c.set("Tenure-Start", "name=next")
		case job == flaky:
			attempts.Add(1)
			c.set("Tenure-Failing", "no%20mail")
			return 500
		case job == "name=next":
			c.at.note("next")
		}
		return 0
	}, "--idle", "50ms")
	a := s.start("a")
	a.expect("/notes/x", 204)
	receive(t, p.reached)
	eventually(t, "a job is repeated while another runs", func() bool { a.expect("/notes/x", 204); return attempts.Load() > 1 })
	eventually(t, "the status names the failure", func() bool { return s.hasProblem("job", "no mail") })
	s.want("close")
	if len(p.reached) > 0 {
		t.Error("a running job was started again")
	}
	repaired.Store(true)
	eventually(t, "the problem has ended", func() bool { a.expect("/notes/x", 204); return !s.hasProblem("job", "") })
	p.resume()
	s.await("next")
}
