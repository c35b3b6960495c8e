package fleet

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
)

// A stage plays the scenario lost-acquire in virtual time, against replicas that follow scripts.
type stage struct {
	t      *testing.T
	ctx    context.Context
	try    *attempt
	worker *worker
	actors sync.WaitGroup

	mu           sync.Mutex
	interceptors map[string]func(string, []byte) // The key is the link.
	lost, late   []string                        // These requests got no response, or a delayed one.
}

const stageTTL = 2 * time.Second

// onStage calls test with three replicas that have not started yet.
func onStage(t *testing.T, test func(*stage)) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		a, _ := testArena(Config{
			Work: regexp.MustCompile(`start (\S+)`), Done: regexp.MustCompile(`end (\S+)`), Relays: map[string]string{"db": ""},
		})
		w := newWorker(a.fleet).(*worker)
		defer w.close()
		w.steady = []string{soleKey}
		a.workload = w
		for _, name := range []string{"r1", "r2", "r3"} {
			r := Replica{Name: name, Log: filepath.Join(dir, name)}
			a.fleet.replicas = append(a.fleet.replicas, r)
			w.begin(r)
		}
		ctx, cancel := context.WithCancel(t.Context())
		s := &stage{t: t, ctx: ctx, worker: w, interceptors: make(map[string]func(string, []byte))}
		s.try = testAttempt(a, plan.LostAcquire, stageTTL, 8*stageTTL)
		s.try.target.tap = s.tap
		defer s.actors.Wait()
		defer cancel()
		test(s)
	})
}

func (s *stage) tap(from, to string, see func(string, []byte)) (stop func()) {
	set := func(see func(string, []byte)) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.interceptors[plan.Link(from, to)] = see
	}
	set(see)
	return func() { set(nil) }
}

func (s *stage) send(from, to, conn string) {
	s.mu.Lock()
	see := s.interceptors[plan.Link(from, to)]
	s.mu.Unlock()
	if see != nil {
		see(conn, nil)
	}
}

// events returns the history's events whose field F has a value.
func (s *stage) events(f string) []history.Event {
	rec := s.worker.rec
	rec.mu.Lock()
	defer rec.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(rec.early), func(e history.Event) bool { return e.F != f })
}

// call sends a request and its response, each in two pieces, and reports whether the response has arrived.
func (s *stage) call(replica, conn, request string) bool {
	s.send(replica, "db", conn)
	s.send(replica, "db", conn)
	time.Sleep(time.Millisecond)
	sent := time.Now()
	resets := len(s.events(plan.Reset))
	s.send("db", replica, conn)
	s.send("db", replica, conn)
	lost := len(s.events(plan.Reset)) > resets
	s.mu.Lock()
	defer s.mu.Unlock()
	if lost {
		s.lost = append(s.lost, request)
	} else if time.Since(sent) > 0 {
		s.late = append(s.late, request)
	}
	return !lost
}

func (s *stage) print(replica, line string) {
	log, err := os.OpenFile(s.try.fleet.named(replica).Log, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		s.t.Error(err)
		return
	}
	defer log.Close()
	fmt.Fprintln(log, line, replica)
}

// act follows a script once. A word is a line of a job, a pause, or a request. After a lost response, the
// replica continues with the next word.
func (s *stage) act(replica, conn, script string) {
	for _, word := range strings.Fields(script) {
		pause, err := time.ParseDuration(word)
		switch {
		case err == nil:
			nemesis.Sleep(s.ctx, pause)
		case word == "start", word == "end":
			s.print(replica, word)
		default:
			s.call(replica, conn, word)
		}
	}
}

// repeat follows a script in the background until the test ends.
func (s *stage) repeat(replica, conn, script string) {
	s.actors.Go(func() {
		time.Sleep(time.Microsecond) // No step then coincides with a poll.
		for s.ctx.Err() == nil {
			s.act(replica, conn, script)
		}
	})
}

// play runs the scenario, and returns the note about what it has not tested.
func (s *stage) play() (untested string, err error) {
	time.Sleep(2 * pollTime)
	err = s.worker.play(s.ctx, s.try)
	if s.try.aimer.steps.needsAnotherTry(plan.LostAcquire) || s.try.aimer.noteStep(plan.LostAcquire) {
		s.t.Error("the scenario must neither run again nor change the verdict")
	}
	for _, e := range s.events(history.Untested) {
		untested += e.Msg
	}
	return untested, err
}

func TestLostAcquireLosesTheEarlySteps(t *testing.T) {
	for name, c := range map[string]struct {
		script    string
		heartbeat string // This script runs on a second connection.
		redials   bool
		lost      string
		untested  string
	}{
		"a pause":                   {script: "start 503ms end release 400ms read enqueue poll", lost: "read enqueue"},
		"no pause":                  {script: "start 503ms end release read enqueue poll", lost: "read enqueue"},
		"a long job":                {script: "start 3s renew 3s end release read enqueue poll", lost: "read enqueue"},
		"a release before the end":  {script: "start 503ms release end 400ms read enqueue poll", lost: "read enqueue"},
		"a grant at the first step": {script: "start 1ms query 503ms end release 400ms lock", lost: "lock"},
		"a heartbeat in the pause":  {script: "start 503ms end release 700ms read enqueue poll", heartbeat: "667ms beat", lost: "read enqueue"},
		"a connection per acquire":  {script: "start 503ms end release hello lock", redials: true, lost: "hello lock", untested: "connect for each acquire"},
		"no request":                {script: "start 503ms end 400ms", untested: "no response was lost"},
		"short jobs":                {script: "start end release 400ms lock", untested: "no job ran long enough"},
	} {
		t.Run(name, func(t *testing.T) {
			onStage(t, func(s *stage) {
				s.try.traits.redials = c.redials
				s.repeat("r2", "main", c.script)
				if c.heartbeat != "" {
					s.repeat("r2", "heartbeats", c.heartbeat)
				}
				untested, err := s.play()
				if err != nil || !strings.Contains(untested, c.untested) || c.untested == "" && untested != "" {
					s.t.Errorf("error %v and the note %q, want the note %q", err, untested, c.untested)
				}
				s.mu.Lock()
				defer s.mu.Unlock()
				lost := slices.DeleteFunc(s.lost, func(request string) bool { return request == "beat" })
				if got := strings.Join(lost, " "); got != c.lost || len(s.late) > 0 {
					s.t.Errorf("lost the responses to %q and delayed those to %q, want to lose only %q", got, s.late, c.lost)
				}
			})
		})
	}
}

// A reset would free a lock that is tied to its connection.
func TestLostAcquireSparesAReplicaThatStartsAJob(t *testing.T) {
	onStage(t, func(s *stage) {
		s.repeat("r2", "main", "start 503ms end release 400ms")
		s.repeat("r2", "heartbeats", "100ms beat")
		untested, err := s.play()
		if resets := s.events(plan.Reset); err != nil || len(resets) > 0 || !strings.Contains(untested, "no response was lost") {
			s.t.Errorf("error %v, resets %v, note %q", err, resets, untested)
		}
	})
}

// A server may respond to an acquire only when the lock is free, and a connection whose response has passed may hold the lock.
func TestLostAcquireResetsOnlyUnansweredConnections(t *testing.T) {
	onStage(t, func(s *stage) {
		s.act("r1", "", "start 25ms")
		tr := s.worker.trapAcquire(s.try, s.worker.lastStart(), []string{"db"}, 1)
		defer tr.release()
		s.act("r1", "released", "end release")
		s.act("r1", "granted", "lock")
		s.act("r1", "waiting", "read")
		s.send("r1", "db", "waiting")
		if got := tr.unanswered(); !slices.Equal(got, []string{"waiting"}) {
			s.t.Errorf("the connections %q would be reset, want only the waiting one", got)
		}
	})
}

// The second attempt passes the grant, and then holds a query. The checker excuses the late job only
// if the history shows that the replica's responses were held.
func TestLostAcquireRecordsThatAJobMayStartLate(t *testing.T) {
	onStage(t, func(s *stage) {
		s.repeat("r2", "main", "start 1703ms end release 400ms lock query")
		if _, err := s.play(); err != nil {
			s.t.Fatal(err)
		}
		holds := s.events(plan.Partition)
		if len(holds) != 2 || !slices.Equal(holds[1].Targets, []string{"db>r2"}) {
			s.t.Errorf("the history has the partitions %v, want one of db>r2 for each attempt", holds)
		}
	})
}

// The victim starts no further job, and the other replicas start only some.
func TestLostAcquireWaitsForTheWholeQueue(t *testing.T) {
	for jobs, blocked := range map[int]bool{2: true, 9: false} {
		onStage(t, func(s *stage) {
			s.actors.Go(func() {
				s.act("r1", "main", "start 3s end release enqueue")
				for i := range jobs {
					s.act([]string{"r2", "r3"}[i%2], "main", "1s start 3s end")
				}
			})
			_, err := s.play()
			if isConclusion(err) != blocked || blocked && len(s.events(plan.Reset)) != 1 {
				s.t.Errorf("%d further jobs: error %v after the resets %v", jobs, err, s.events(plan.Reset))
			}
		})
	}
}
