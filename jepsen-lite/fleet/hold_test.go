package fleet

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
)

func TestHoldRecord(t *testing.T) {
	failed := hold{way: inProcess, err: errors.New("too slow")}
	for name, c := range map[string]struct {
		holds []hold
		want  string // the kind of note
		says  string
	}{
		"a held write":                {holds: []hold{{way: inProcess, certain: true}}},
		"a failure":                   {[]hold{failed}, history.NotAchieved, "too slow"},
		"a second try":                {holds: []hold{failed, {way: inProcess, certain: true}}},
		"a failure after success":     {[]hold{{way: inProcess, at: []string{"db"}}, failed}, history.Untested, "to db."},
		"only the lock was held":      {[]hold{{way: inRelay, at: []string{"lock"}}, failed}, history.NotAchieved, "too slow"},
		"ruled out after a failure":   {[]hold{failed, {err: inapplicable("it appends"), ruledOut: true}}, history.Untested, "it appends"},
		"slow pauses after a failure": {[]hold{failed, {err: inapplicable("slow pauses")}}, history.NotAchieved, "too slow"},
		"no way applies":              {[]hold{{err: inapplicable("no ptrace")}}, history.Untested, "no ptrace"},
	} {
		a, _ := testArena(Config{}, r1)
		m := newAimer(a, new(plan.Plan))
		for _, h := range c.holds {
			m.holds.add(h)
		}
		m.noteHolds()
		var note history.Event
		if len(m.rec.early) > 0 {
			note = m.rec.early[0]
		}
		if note.F != c.want || !strings.Contains(note.Msg, c.says) || (m.holds.failure() != nil) != (c.want == history.NotAchieved) {
			t.Errorf("%s: noted %q: %q, want %q: %q", name, note.F, note.Msg, c.want, c.says)
		}
	}
}

// A stepper makes each write in four steps on one connection to an echo server.
type stepper struct {
	Adapter
	mu   sync.Mutex
	conn net.Conn
}

func (s *stepper) Write(_ context.Context, _ Replica, _ string, value uint64) (Ack, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, step := range []string{"lock", "get", fmt.Sprint("set ", value), "unlock"} {
		fmt.Fprintln(s.conn, step)
		if _, err := bufio.NewReader(s.conn).ReadString('\n'); err != nil {
			return Ack{}, err
		}
	}
	return Ack{}, nil
}

// relayedAttempt returns an attempt on r1, which has dialed an echo server through each relay.
// The function reports the last line that the first server has received.
func relayedAttempt(t *testing.T, servers ...string) (try *attempt, last func() string) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var mu sync.Mutex
	var latest string
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go func() {
				defer c.Close()
				for lines := bufio.NewScanner(c); lines.Scan(); io.WriteString(c, "ok\n") {
					mu.Lock()
					latest = lines.Text()
					mu.Unlock()
				}
			}()
		}
	}()
	service := new(stepper)
	a, _ := testArena(Config{Adapter: service, Timeout: time.Minute, Relays: make(map[string]string)}, r1)
	a.kinds = []string{plan.Partition}
	for _, name := range slices.Backward(servers) {
		a.cfg.Relays[name] = l.Addr().String()
		a.fleet.relays.Place(name, l.Addr().String())
		addr, _ := a.fleet.relays.Address("r1", name, 0)
		if service.conn, err = net.Dial("tcp", addr); err != nil {
			t.Fatal(err)
		}
		if _, err := service.Write(t.Context(), Replica{}, "", 1); err != nil {
			t.Fatal(err)
		}
	}
	try = testAttempt(a, "", time.Hour, 0, "k")
	t.Cleanup(func() {
		if err := errors.Join(try.finish(context.Background()), a.fleet.relays.Close(), l.Close()); err != nil {
			t.Error(err)
		}
	})
	return try, func() string {
		mu.Lock()
		defer mu.Unlock()
		return latest
	}
}

func TestRelayHoldsTheWriteAmongOtherMessages(t *testing.T) {
	for name, w := range map[string]way{"redis": inRelay, plan.ClusterRelay: inCluster} {
		try, last := relayedAttempt(t, name)
		h, err := try.holdInRelay(t.Context(), w, nil)
		if err != nil || h.err != nil || !h.certain || last() != "get" {
			t.Errorf("%s: got %+v, %v after the step %q; want a certain hold after get", name, h, err, last())
		}
	}
}

// A replica can retry a write long after its client has given up.
func TestValuesOfFinishedWritesAreCollected(t *testing.T) {
	try, _ := relayedAttempt(t, "db")
	sent := try.collectValues([]string{plan.Link("r1", "db")})
	value := try.workload.(*requests).values.next("k")
	if _, err := try.cfg.Adapter.Write(t.Context(), r1, "k", value); err != nil {
		t.Fatal(err)
	}
	if got := sent(); !slices.Equal(got, history.SetOf(value)) {
		t.Errorf("collected %v, want only %d", got, value)
	}
}

func TestResponseToTheWriteIsHeld(t *testing.T) {
	try, last := relayedAttempt(t, "db")
	if _, err := try.holdResponses(t.Context(), true); err != nil {
		t.Fatal(err)
	}
	for end := time.Now().Add(time.Minute); !strings.HasPrefix(last(), "set") && time.Now().Before(end); {
		time.Sleep(time.Millisecond)
	}
	applied := last()
	time.Sleep(settleTime)
	if !strings.HasPrefix(applied, "set") || last() != applied {
		t.Errorf("the store received %q and then %q, want a write and nothing after it", applied, last())
	}
}

func TestLockServersHaveAnyName(t *testing.T) {
	for servers, want := range map[string]string{"redis": "[[redis]]", "db etcd": "[[etcd] [db]]", "cluster db": "[[cluster]]", "a b c": "[[b c] [a c] [a b]]"} {
		try, _ := relayedAttempt(t, strings.Fields(servers)...)
		if got := fmt.Sprint(try.lockServers()); got != want {
			t.Errorf("with the relays %s, it cuts %s, want %s", servers, got, want)
		}
	}
}

// In this service, every replica forwards to r1, which alone writes to the store.
func TestHoldMovesOnFromAReplicaThatOnlyForwards(t *testing.T) {
	try, last := relayedAttempt(t, "db")
	try.fleet.replicas = []Replica{r2, r1}
	try.aimAt(r2)
	h, err := try.holdAtOwner(t.Context(), false)
	if err != nil || !h.certain || try.victim.Name != "r1" || last() != "get" {
		t.Errorf("got %+v, %v at %s after the step %q; want a certain hold at r1", h, err, try.victim.Name, last())
	}
}

// A reopener talks to its store, but never gets as far as a write's value.
type reopener struct{ *stepper }

func (s reopener) Write(ctx context.Context, r Replica, key string, _ uint64) (Ack, error) {
	return s.stepper.Write(ctx, r, key, 0)
}

func TestCrashThatHoldsNoWriteHasMissedItsStep(t *testing.T) {
	try, _ := relayedAttempt(t, "db")
	try.cfg.Adapter = reopener{try.cfg.Adapter.(*stepper)}
	try.scenario = plan.Crash
	try.ttl = 200 * time.Millisecond
	try.aimer.holds.add(hold{way: inRelay, certain: true})
	h, err := try.holdInRelay(t.Context(), inRelay, nil)
	try.aimer.steps.add(plan.Crash, h.err)
	if err != nil || !try.aimer.steps.needsAnotherTry(plan.Crash) {
		t.Errorf("got %+v, %v; want another try", h, err)
	}
}
