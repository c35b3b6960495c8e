package seats

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/holder"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/longtest"
	"example.com/tenure/internal/wire/wiretest"
	"example.com/tenure/node"
)

func TestMain(m *testing.M) {
	longtest.RelaxGC()
	m.Run()
}

// A lab is a fleet in virtual time. Each replica holds a key of its own, and competes for a
// shared one. The lab checks that its owners never overlap, and that their epochs rise.
type lab struct {
	*testing.T
	net     *wiretest.Net
	dir     string
	count   int
	hosts   int
	running []*replica

	mu      sync.Mutex
	owner   *holder.Lease // owner is the latest lease on the shared key.
	granted time.Time
	log     strings.Builder
}

type replica struct {
	*Keeper
	cfg      Config // This includes the defaults that the keeper has filled in.
	host     *host
	holder   *holder.Holder
	stopWork func()
	own      *holder.Lease // nil until the replica is ready
}

func simulate(t *testing.T, scenario func(*lab)) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		l := &lab{T: t, net: wiretest.NewNet(), dir: dir, count: 3}
		defer func() {
			if t.Failed() {
				t.Log(l.logged())
			}
			l.kill(l.running...)
			time.Sleep(time.Minute) // Let pending dials and closing connections finish.
		}()
		scenario(l)
	})
}

func (l *lab) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.log.Write(p)
}

func (l *lab) logged() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.log.String()
}

func (l *lab) note(what string, r *replica) {
	fmt.Fprintln(l, time.Now().Format("04:05.000"), "TEST:", what, r.host.name)
}

// A host is a replica's network. After a crash, its connections are reset.
type host struct {
	*wiretest.Host
	name      string
	crashed   context.Context
	crash     context.CancelFunc
	exhausted atomic.Bool // The host has no file descriptor for another connection.
}

func (h *host) track(conn net.Conn, err error) (net.Conn, error) {
	if err == nil {
		context.AfterFunc(h.crashed, func() { conn.Close() })
	}
	return conn, err
}

func (h *host) Dial(ctx context.Context, addr string) (net.Conn, error) {
	if h.crashed.Err() != nil {
		return nil, syscall.ENETDOWN
	}
	if h.exhausted.Load() {
		return nil, syscall.EMFILE
	}
	return h.track(h.Host.Dial(ctx, addr))
}

func (h *host) Listen(addr string) (net.Listener, error) {
	listener, err := h.Host.Listen(addr)
	if err == nil {
		context.AfterFunc(h.crashed, func() { listener.Close() })
	}
	return hostListener{listener, h}, err
}

type hostListener struct {
	net.Listener
	host *host
}

func (l hostListener) Accept() (net.Conn, error) { return l.host.track(l.Listener.Accept()) }

// config gives a replica a new name, address and disk. Its seeds are the hosts that start
// around the same time, as a DNS name with stale records would list them.
func (l *lab) config() Config {
	l.hosts++
	name := fmt.Sprint("r", l.hosts)
	cfg := Config{Name: "app", Count: l.count, Node: node.Config{
		ID: name, Listen: name + ":1", Advertise: name + ":1", Dir: filepath.Join(l.dir, name), LargestTTL: DefaultLargestTTL, HistoryBytes: -1,
	}}
	for i := 1; i <= l.hosts+6; i++ {
		cfg.Seeds = append(cfg.Seeds, fmt.Sprintf("r%d:1", i))
	}
	return cfg
}

func (l *lab) open(cfg Config) (*replica, error) {
	name, _, _ := strings.Cut(cfg.Node.Listen, ":")
	r := &replica{host: &host{Host: l.net.Host(name), name: name}}
	r.host.crashed, r.host.crash = context.WithCancel(context.Background())
	cfg.Node.Network = r.host
	cfg.Node.Logger = hclog.New(&hclog.LoggerOptions{Name: name, Output: l, TimeFormat: "04:05.000"})
	l.note("start", r)
	var err error
	r.Keeper, err = Open(l.Context(), cfg)
	if err != nil {
		return nil, err
	}
	r.cfg = *r.Keeper.cfg
	r.holder, err = holder.New(holder.Config{Store: r.Client(), Replica: name, Clock: tenure.MonotonicClock()})
	l.must(err)
	ctx, cancel := context.WithCancel(l.Context())
	var working sync.WaitGroup
	if cfg.Name == "app" {
		working.Go(func() { l.compete(ctx, r) })
	}
	r.stopWork = func() {
		cancel()
		working.Wait()
	}
	l.running = append(l.running, r)
	return r, nil
}

func (l *lab) compete(ctx context.Context, r *replica) {
	for ; ctx.Err() == nil; sleep(ctx, time.Second) {
		lease, err := r.holder.AcquireWait(ctx, "shared")
		if err != nil {
			continue
		}
		l.mu.Lock()
		if l.owner != nil && (l.owner.AssertHeld() == nil || l.owner.Epoch() >= lease.Epoch()) {
			l.Errorf("%s got epoch %d after %s had %d, whose gate says: %v", lease.Owner(), lease.Epoch(), l.owner.Owner(), l.owner.Epoch(), l.owner.AssertHeld())
		}
		l.owner = lease
		l.granted = time.Now()
		l.mu.Unlock()
		sleep(ctx, time.Second)
		lease.Release(ctx)
	}
}

func (l *lab) must(err error) {
	l.Helper()
	if err != nil {
		l.Fatal(err)
	}
}

func (l *lab) refused(err error, text string) {
	l.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		l.Fatalf("got %v, want an error with %q", err, text)
	}
}

func (l *lab) start(cfg Config) *replica {
	l.Helper()
	r, err := l.open(cfg)
	l.must(err)
	return r
}

func (l *lab) until(limit time.Duration, what string, done func() bool) {
	l.Helper()
	for began := time.Now(); !done(); time.Sleep(100 * time.Millisecond) {
		if time.Since(began) > limit {
			for _, r := range l.running {
				l.Logf("%s: %v %+v %+v", r.host.name, r.Ready(), r.Seats(), r.local.node().Status().Members)
			}
			l.Fatalf("not within %v: %s", limit, what)
		}
	}
}

func (l *lab) ready(replicas ...*replica) {
	l.Helper()
	for _, r := range replicas {
		l.until(30*time.Second, r.host.name+" is ready", func() bool { return r.Ready() == nil })
		var err error
		r.own, err = r.holder.Acquire(l.Context(), "own/"+r.holder.Owner())
		l.must(err)
	}
}

func (l *lab) startMany(n int) (started []*replica) {
	for range n {
		started = append(started, l.start(l.config()))
	}
	return started
}

func (l *lab) add(n int) {
	l.Helper()
	l.ready(l.startMany(n)...)
}

// create starts n more replicas, and creates the cluster.
func (l *lab) create(n int) {
	l.Helper()
	l.startMany(n)
	_, err := l.running[0].Init(l.Context())
	l.must(err)
	l.ready(l.running...)
	l.settle(10 * time.Second)
}

// voters returns the replicas whose nodes are members, with the leader first.
func (l *lab) voters() (voters []*replica) {
	for _, r := range l.running {
		switch s := r.local.node().Status(); {
		case s.Role == tenure.RoleLeader:
			voters = slices.Insert(voters, 0, r)
		case s.ClusterID != "":
			voters = append(voters, r)
		}
	}
	return voters
}

func without(all []*replica, some ...*replica) []*replica {
	return slices.DeleteFunc(slices.Clone(all), func(r *replica) bool { return slices.Contains(some, r) })
}

func (l *lab) spares() []*replica { return without(l.running, l.voters()...) }

// settle waits until the members are exactly the seats' holders, and all of them vote. An
// even number of replicas may also have one stopped voter, and the second of two need not vote.
func (l *lab) settle(limit time.Duration, ignored ...*replica) {
	l.Helper()
	want := min(l.count, len(l.running)-len(ignored))
	l.until(limit, fmt.Sprint(want, " voters"), func() bool {
		voters := without(l.voters(), ignored...)
		return len(voters) == want && !slices.ContainsFunc(voters, func(r *replica) bool {
			s := r.local.node().Status()
			reached := slices.DeleteFunc(slices.Clone(s.Members), func(m tenure.Member) bool { return !m.Reachable })
			return len(reached) != want || len(s.Members) > want|1 || s.WaitsFor != "" || !r.conn.seated.Load() || r.local.state() != working ||
				want != 2 && slices.ContainsFunc(s.Members, func(m tenure.Member) bool { return !m.Voter })
		})
	})
}

// granting waits for a grant of the shared key, and returns how long that took.
func (l *lab) granting(limit time.Duration) time.Duration {
	l.Helper()
	began := time.Now()
	l.until(limit, "a grant", func() bool { return l.lastGrant().After(began) })
	return time.Since(began)
}

func (l *lab) lastGrant() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.granted
}

// healthy checks that no running replica has lost its own key, even after a further TTL.
func (l *lab) healthy() {
	l.Helper()
	l.settle(15 * time.Second)
	time.Sleep(holder.DefaultTTL)
	for _, r := range l.running {
		if r.own != nil {
			l.must(r.own.AssertHeld())
		}
	}
	l.granting(15 * time.Second)
}

// stop shuts the replicas down together.
func (l *lab) stop(replicas ...*replica) {
	l.running = without(l.running, replicas...)
	var stopping sync.WaitGroup
	for _, r := range replicas {
		l.note("stop", r)
		stopping.Go(func() {
			r.HandOver()
			r.stopWork()
			r.holder.Close(l.Context())
			if err := r.Close(); err != nil {
				l.Errorf("%s: %v", r.host.name, err)
			}
		})
	}
	stopping.Wait()
}

func (l *lab) kill(replicas ...*replica) {
	l.running = without(l.running, replicas...)
	for _, r := range replicas {
		l.note("kill", r)
		r.host.crash()
	}
	synctest.Wait()
	var exiting sync.WaitGroup
	for _, r := range replicas {
		exiting.Go(func() {
			r.shutDown()
			r.stopWork()
			r.holder.Close(r.host.crashed)
		})
	}
	exiting.Wait()
}

// isolate cuts the replicas off from all others, also from those that start soon.
func (l *lab) isolate(replicas ...*replica) (heal func()) {
	var links [][2]string
	for _, r := range replicas {
		l.note("isolate", r)
		r.own = nil
		for i := 1; i <= l.hosts+6; i++ {
			other := fmt.Sprint("r", i)
			if !slices.ContainsFunc(replicas, func(r *replica) bool { return r.host.name == other }) {
				links = append(links, [2]string{r.host.name, other})
				l.net.Cut(r.host.name, other)
			}
		}
	}
	return func() {
		l.note("heal", replicas[0])
		for _, link := range links {
			l.net.Heal(link[0], link[1])
		}
	}
}

// pause also stops a replica's membership changes, and resumes them a second after its network.
func (l *lab) pause(r *replica) (resume func()) {
	heal := l.isolate(r)
	l.must(r.local.lock(l.Context()))
	return func() {
		heal()
		time.Sleep(time.Second)
		r.local.unlock()
	}
}

// operator returns a client of a replica's HTTP API.
func (l *lab) operator(r *replica) *httpapi.Client {
	return httpapi.ClientAt(NewHTTPClient(node.Config{Network: l.net.Host("operator")}), r.cfg.Node.Advertise)
}
