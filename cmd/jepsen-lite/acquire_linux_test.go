package main

import (
	"errors"
	"fmt"
	"log"
	"net"
	"net/rpc"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"example.com/tenure/internal/longtest"
	"example.com/tenure/jepsen-lite/plan"
	"example.com/tenure/jepsen-lite/report"
)

func init() {
	programs["test-queue"] = testQueue
	programs["test-jobs"] = testJobs
}

const queueTTL = 2 * time.Second

// A Queue is a lock server. The first session that has not expired holds the lock.
type Queue struct {
	mu       sync.Mutex
	sessions []string
	expiry   map[string]time.Time
}

// A Session is the argument of each call.
type Session struct {
	ID  string
	TTL time.Duration
}

func (q *Queue) alive(id string) bool { return time.Now().Before(q.expiry[id]) }

// Renew sets the TTL of a session, unless it has expired.
func (q *Queue) Renew(s Session, alive *bool) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	*alive = q.alive(s.ID)
	if *alive {
		q.expiry[s.ID] = time.Now().Add(s.TTL)
	}
	return nil
}

// Wait queues a session, and responds when its predecessors have left.
func (q *Queue) Wait(s Session, alive *bool) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !slices.Contains(q.sessions, s.ID) {
		q.sessions = append(q.sessions, s.ID)
		q.expiry[s.ID] = time.Now().Add(s.TTL)
	}
	for slices.ContainsFunc(q.sessions[:slices.Index(q.sessions, s.ID)], q.alive) {
		q.mu.Unlock()
		time.Sleep(10 * time.Millisecond)
		q.mu.Lock()
	}
	*alive = q.alive(s.ID)
	return nil
}

// Try grants the lock only if it is free.
func (q *Queue) Try(s Session, granted *bool) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	*granted = !slices.ContainsFunc(q.sessions, q.alive)
	if *granted {
		q.sessions = append(q.sessions, s.ID)
		q.expiry[s.ID] = time.Now().Add(s.TTL)
	}
	return nil
}

func testQueue() {
	listener, err := net.Listen("tcp", os.Args[1])
	if err := errors.Join(err, rpc.Register(&Queue{expiry: make(map[string]time.Time)})); err != nil {
		log.Fatal(err)
	}
	rpc.Accept(listener)
}

// testJobs runs jobs under the lock of a [Queue]. Its further arguments select its behavior. Between the
// grant and its first line, each job sends a query, which it repeats until the server responds.
func testJobs() {
	has := func(behavior string) bool { return slices.Contains(os.Args[2:], behavior) }
	if has("starts-slowly") {
		time.Sleep(7 * queueTTL)
	}
	once := func(method string, s Session) (result bool, err error) {
		addr := os.Args[1]
		if s.ID == "query" && has("store") {
			addr = os.Getenv("STORE")
		}
		client, err := rpc.Dial("tcp", addr)
		if err != nil {
			return false, err
		}
		defer client.Close()
		err = client.Call("Queue."+method, s, &result)
		return result, err
	}
	call := func(method string, s Session) bool {
		for began := time.Now(); ; time.Sleep(20 * time.Millisecond) {
			result, err := once(method, s)
			if err == nil {
				return result
			}
			if has("gives-up") && time.Since(began) > queueTTL/2 {
				time.Sleep(time.Hour)
			}
		}
	}
	for n := 0; ; n++ {
		time.Sleep(100 * time.Millisecond)
		s := Session{fmt.Sprint(os.Getpid(), "-", n), queueTTL}
		go func() {
			for alive := !has("polls"); alive; alive = call("Renew", s) {
				time.Sleep(queueTTL / 4)
			}
		}()
		var granted bool
		var err error
		switch {
		case has("two-steps"):
			granted = call("Try", Session{s.ID, time.Hour}) && call("Renew", s)
		case has("polls"):
			granted = call("Try", s)
		case has("leaks"):
			granted, err = once("Wait", s)
		default:
			granted = call("Wait", s) || has("ignores-expiry")
		}
		if err != nil || !granted {
			continue
		}
		call("Renew", Session{ID: "query"})
		asked := time.Now()
		if !has("checks") || call("Renew", s) && time.Since(asked) < queueTTL/2 {
			fmt.Println("starting", s.ID)
			time.Sleep(500 * time.Millisecond)
			fmt.Println("finished", s.ID)
		}
		call("Renew", Session{ID: s.ID})
	}
}

// Each scenario finds its mistake, and accuses no correct program, whether that polls or waits for a pushed grant.
func TestFaultsInAnAcquire(t *testing.T) {
	longtest.Require(t)
	t.Parallel()
	for _, c := range []struct{ scenario, behavior, cause string }{
		{plan.Waiters, "waits", ""},
		{plan.Waiters, "polls", ""},
		{plan.Waiters, "ignores-expiry", "its own session had expired"},
		{plan.Waiters, "leaks", "has left the lock blocked"},
		{plan.AcquireCrash, "waits", ""},
		{plan.AcquireCrash, "polls", ""},
		{plan.AcquireCrash, "polls two-steps", "a lock without an expiry"},
		{plan.AcquireCrash, "polls starts-slowly", ""},
		{plan.ServerOutage, "polls store", ""},
		{plan.ServerOutage, "waits", ""},
		{plan.ServerOutage, "polls", ""},
		{plan.ServerOutage, "gives-up", "after a series of errors"},
		{plan.LateGrant, "waits checks", ""},
		{plan.LateGrant, "polls checks", ""},
		{plan.LateGrant, "waits", "had expired on its way"},
		{plan.LateGrant, "polls", "had expired on its way"},
	} {
		t.Run(c.scenario+" "+c.behavior, func(t *testing.T) {
			t.Parallel()
			playScenario(t, 9, c.scenario, c.behavior, c.cause)
		})
	}
}

// These programs connect for each request, which the report of a valid run must say.
func TestLostAcquire(t *testing.T) {
	longtest.Require(t)
	t.Parallel()
	for behavior, cause := range map[string]string{"waits": "", "polls": "", "leaks": "its entry still blocks the lock"} {
		t.Run(behavior, func(t *testing.T) {
			t.Parallel()
			dir := playScenario(t, 10, plan.LostAcquire, behavior, cause)
			page, err := os.ReadFile(filepath.Join(dir, report.HTMLFile))
			if cause == "" && !strings.Contains(string(page), "its entry in a queue: the replicas seem to connect for each acquire") {
				t.Errorf("the report does not list the scenario as not tested (error %v)", err)
			}
		})
	}
}

// playScenario runs one scenario against [testJobs], and returns the run's directory. The run must name the cause, or be valid if that is empty.
func playScenario(t *testing.T, version int, scenario, behavior, cause string) string {
	p := &plan.Plan{
		Version: version, Arena: plan.Fleet, Replicas: 3, Keys: 1, Names: []string{"work"}, Aimed: []string{scenario},
		TTL: plan.Duration(queueTTL), Safety: plan.Duration(time.Second), Available: plan.Duration(4 * queueTTL),
	}
	path := filepath.Join(t.TempDir(), "plan.json")
	if err := p.WriteFile(path); err != nil {
		t.Fatal(err)
	}
	for range 3 { // On a busy machine, a fault can miss its moment.
		code, out, dir := runWorker(t, "STORE={relay:store} exec test-jobs {relay:db} "+behavior, "--plan", path, "--ttl", queueTTL.String(),
			"--work", `starting (\S+)`, "--done", `finished (\S+)`, "--server", "db=test-queue {addr}", "--server", "store=test-queue {addr}")
		t.Log(out)
		switch {
		case cause == "" && code == exitValid, cause != "" && code == exitViolation && strings.Contains(out, cause):
			return dir
		case code != exitValid && code != exitUnknown:
			t.Fatalf("exit code %d, want the cause %q", code, cause)
		}
	}
	longtest.Missed(t, "three runs were inconclusive, or missed the mistake")
	return ""
}
