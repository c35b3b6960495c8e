package fleet_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
	"example.com/tenure/internal/longtest"
)

func TestMain(m *testing.M) {
	longtest.Overlap(5)
	if underRace {
		longtest.OneCPU()
	}
	longtest.RelaxGC()
	m.Run()
}

// A world is a service of many replicas in virtual time. It checks that two replicas never have open gates
// for one tenant at the same time.
type world struct {
	*testing.T
	store  *holdertest.Store
	names  []string
	change func(*fleet.Config[*book]) // change is applied to every replica's Config.

	mu       sync.Mutex
	replicas map[string]*replica // by address, those that can be reached
	all      []*replica
	open     map[string]*book // the newest of each tenant
	opened   int
	served   int // requests
	openTime time.Duration
	hangs    bool              // some tenants are not closed in time
	broken   map[string]string // broken maps a tenant to the replica that cannot open it; "" means all.
}

// A replica is a process of the service.
type replica struct {
	*world
	*fleet.Fleet[*book]
	name string
	mux  *http.ServeMux
	link *link
}

// A book is what the service has open for a tenant.
type book struct {
	tenant string
	at     *replica
	lease  *holder.Lease
	closed bool
}

// released reports whether the tenant was given up, and not lost.
func (b *book) released() bool {
	var fenced *tenure.FencedError
	return errors.As(b.lease.AssertHeld(), &fenced) && fenced.Reason == tenure.LeaseReleased
}

// A link is a replica's way to the lease cluster, which can be cut.
type link struct {
	*holdertest.Store
	mu   sync.Mutex
	cut  context.Context
	stop context.CancelFunc
	lag  time.Duration // lag delays each release and each event of a watch.
	slow time.Duration // slow delays each renewal.
}

func newLink(store *holdertest.Store) *link {
	l := &link{Store: store}
	l.set(true)
	return l
}

// set says whether the cluster can be reached. Pending calls get no response when the link is cut.
func (l *link) set(reachable bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if reachable {
		l.cut, l.stop = context.WithCancel(context.Background())
	} else {
		l.stop()
	}
}

func (l *link) bind(ctx context.Context) (context.Context, func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	ctx, cancel := context.WithCancel(ctx)
	if l.cut.Err() != nil {
		cancel()
	}
	free := context.AfterFunc(l.cut, cancel)
	return ctx, func() { free(); cancel() }
}

func (l *link) Acquire(ctx context.Context, req tenure.AcquireRequest) []tenure.Result {
	ctx, free := l.bind(ctx)
	defer free()
	return l.Store.Acquire(ctx, req)
}

func (l *link) Renew(ctx context.Context, req tenure.RenewRequest) []tenure.Result {
	ctx, free := l.bind(ctx)
	defer free()
	l.mu.Lock()
	slow := l.slow
	l.mu.Unlock()
	time.Sleep(slow)
	return l.Store.Renew(ctx, req)
}

func (l *link) Release(ctx context.Context, req tenure.ReleaseRequest) []tenure.Result {
	ctx, free := l.bind(ctx)
	defer free()
	l.linger()
	return l.Store.Release(ctx, req)
}

func (l *link) linger() {
	l.mu.Lock()
	lag := l.lag
	l.mu.Unlock()
	time.Sleep(lag)
}

func (l *link) List(ctx context.Context, listing tenure.Listing) (tenure.Page, error) {
	ctx, free := l.bind(ctx)
	defer free()
	return l.Store.List(ctx, listing)
}

func (l *link) Watch(o tenure.WatchOptions) (tenure.Watch, error) {
	w, err := l.Store.Watch(o)
	return linkedWatch{w, l}, err
}

type linkedWatch struct {
	tenure.Watch
	link *link
}

func (w linkedWatch) Next(ctx context.Context) (tenure.Event, error) {
	ctx, free := w.link.bind(ctx)
	defer free()
	e, err := w.Watch.Next(ctx)
	w.link.linger()
	return e, err
}

func skipIfShort(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip("takes more than a second")
	}
}

// virtual runs a test in virtual time. The skip has to happen outside the
// bubble, or the test is reported as passed.
func virtual(t *testing.T, test func(*testing.T)) {
	t.Helper()
	if underRace && runtime.GOMAXPROCS(0) > 1 {
		t.Skip("with more than one CPU, virtual time can crash the race detector (golang.org/issue/78156); use -cpu 1")
	}
	synctest.Test(t, test)
}

func newWorld(t *testing.T, tenants int) *world {
	w := &world{
		T: t, store: holdertest.NewStore(tenure.MonotonicClock()), change: func(*fleet.Config[*book]) {},
		replicas: make(map[string]*replica), open: make(map[string]*book), broken: make(map[string]string),
	}
	for i := range tenants {
		w.names = append(w.names, fmt.Sprintf("tenant-%04d", i))
	}
	return w
}

func (w *world) join(name string) *replica {
	w.Helper()
	return w.joinWith(w.Context(), name)
}

func (w *world) joinWith(ctx context.Context, name string) *replica {
	w.Helper()
	r := &replica{world: w, name: name, mux: http.NewServeMux(), link: newLink(w.store)}
	cfg := fleet.Config[*book]{
		Name: "books", Cluster: r.link, Replica: r.name, Addr: r.name + ":80", Transport: w,
		Tenants: fleet.Poll(time.Minute, w.list), Open: r.openBook, Close: r.closeBook, Clock: tenure.MonotonicClock(),
		Logger: hclog.NewNullLogger(),
	}
	w.change(&cfg)
	f, err := fleet.Join(ctx, cfg)
	if err != nil {
		w.Fatal(err)
	}
	r.Fleet = f
	r.mux.Handle("POST /{tenant}", f.Handle(fleet.PathValue("tenant"), r.serve))
	w.mu.Lock()
	defer w.mu.Unlock()
	w.replicas[name+":80"] = r
	w.all = append(w.all, r)
	return r
}

func (w *world) list(context.Context) ([]fleet.Tenant, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	tenants := make([]fleet.Tenant, len(w.names))
	for i, name := range w.names {
		tenants[i].Name = name
	}
	return tenants, nil
}

// kill simulates a crash. The replica's remaining goroutines are cut off from the other processes.
func (r *replica) kill() {
	r.link.set(false)
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.replicas[r.name+":80"] == r {
		delete(r.replicas, r.name+":80")
	}
}

// delay makes the cluster slow to answer the replica.
func (r *replica) delay(lag, renewal time.Duration) {
	r.link.mu.Lock()
	defer r.link.mu.Unlock()
	r.link.lag, r.link.slow = lag, renewal
}

// plans reports whether the replica is the one that plans.
func (r *replica) plans() bool {
	return slices.ContainsFunc(r.Status().Replicas, func(s fleet.Replica) bool { return s.Replica == r.name && s.Plans })
}

// drain drains a replica, for ten seconds at most.
func (r *replica) drain() error {
	ctx, cancel := context.WithTimeout(r.Context(), 10*time.Second)
	defer cancel()
	return r.Drain(ctx)
}

// leave drains a replica and ends it.
func (r *replica) leave() {
	r.Helper()
	if err := r.drain(); err != nil {
		r.Errorf("%s: %v", r.name, err)
	}
	if err := r.Close(); err != nil {
		r.Errorf("%s: %v", r.name, err)
	}
	r.kill()
}

func (r *replica) openBook(_ context.Context, tenant string, lease *holder.Lease) (*book, error) {
	r.mu.Lock()
	pause := r.openTime
	r.mu.Unlock()
	time.Sleep(pause)
	r.mu.Lock()
	defer r.mu.Unlock()
	if at, ok := r.broken[tenant]; ok && (at == "" || at == r.name) {
		return nil, errors.New("broken")
	}
	if other := r.open[tenant]; other != nil && !other.closed && (other.lease.AssertHeld() == nil || other.released() && !r.hangs) {
		r.Errorf("%s opens %s, which %s has open", r.name, tenant, other.at.name)
	}
	b := &book{tenant: tenant, at: r, lease: lease}
	r.open[tenant] = b
	r.opened++
	return b, nil
}

func (r *replica) closeBook(b *book) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	b.closed = true
	return nil
}

func (r *replica) serve(w http.ResponseWriter, req *http.Request, b *book) error {
	line, err := io.ReadAll(req.Body)
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if b.closed || b.at != r || b.tenant != req.PathValue("tenant") {
		r.Errorf("%s serves %s, which it does not have open", r.name, b.tenant)
	}
	r.served++
	fmt.Fprintf(w, "%s at %s", line, r.name)
	return nil
}

// RoundTrip is the network of the replicas.
func (w *world) RoundTrip(req *http.Request) (*http.Response, error) {
	w.mu.Lock()
	to := w.replicas[req.URL.Host]
	w.mu.Unlock()
	if to == nil {
		return nil, &net.OpError{Op: "dial", Err: errors.New("connection refused")}
	}
	req = req.Clone(req.Context())
	if req.Body == nil {
		req.Body = http.NoBody
	}
	recorder := httptest.NewRecorder()
	to.mux.ServeHTTP(recorder, req)
	req.Body.Close()
	response := recorder.Result()
	// Else the proxy flushes by timers of no duration, and those crash the race
	// detector within synctest now and then (golang.org/issue/78156).
	response.ContentLength = int64(recorder.Body.Len())
	return response, nil
}

// post makes a request to one of the replicas.
func (r *replica) post(tenant string) (status int, answer string) {
	recorder := httptest.NewRecorder()
	r.mux.ServeHTTP(recorder, httptest.NewRequest("POST", "/"+tenant, strings.NewReader("hello")))
	return recorder.Code, recorder.Body.String()
}

// loads returns how many tenants each replica has open and may serve.
func (w *world) loads() map[string]int {
	w.mu.Lock()
	defer w.mu.Unlock()
	loads := make(map[string]int)
	for _, b := range w.open {
		if !b.closed && b.lease.AssertHeld() == nil {
			loads[b.at.name]++
		}
	}
	return loads
}

// count returns how many tenants were opened so far.
func (w *world) count() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.opened
}

// total returns how many tenants are served.
func (w *world) total() (total int) {
	for _, n := range w.loads() {
		total += n
	}
	return total
}

// spread checks that the given number of replicas serve all tenants, in nearly equal shares.
func (w *world) spread(replicas int) {
	w.Helper()
	least, most := len(w.names), 0
	loads := w.loads()
	for _, n := range loads {
		least, most = min(least, n), max(most, n)
	}
	if w.total() != len(w.names) || len(loads) != replicas || most-least > max(1, least/50) {
		w.Errorf("%d of %d tenants are served by %d replicas: %v", w.total(), len(w.names), len(loads), loads)
	}
}

// end closes all replicas, those that were killed included.
func (w *world) end() {
	var closing sync.WaitGroup
	w.mu.Lock()
	all := w.all
	w.mu.Unlock()
	for _, r := range all {
		closing.Go(func() { _ = r.Close() }) // the killed ones can't release anything
	}
	closing.Wait()
	time.Sleep(time.Second) // In a large fleet, the watches pause briefly after each change.
}

// Goal: a rolling restart. Requests go on at every replica that runs, none
// fails, and no tenant moves more often than it has to: each once or, where the
// old replica leaves before the new one comes, as often again as a replica's part.
func rollingRestart(t *testing.T) {
	skipIfShort(t)
	for _, c := range []struct {
		replicas int
		newFirst bool
		moves    float64 // This is the number of moves per tenant.
	}{{3, false, 1.7}, {*restarted, false, 1 + 2/float64(*restarted)}, {5, true, 1}} {
		t.Run(fmt.Sprintf("%d replicas, the new first %t", c.replicas, c.newFirst), func(t *testing.T) {
			if c.replicas > 5 {
				longtest.Require(t)
			}
			restartAll(t, c.replicas, c.newFirst, c.moves)
		})
	}
}

// restarted is the size of the large fleet in a rolling restart. Restarting 100 replicas is slow.
var restarted = flag.Int("replicas", 10, "how many replicas are restarted one after the other; more than 5 need LONG_TESTS=1")

func restartAll(t *testing.T, number int, newFirst bool, most float64) {
	virtual(t, func(t *testing.T) {
		w := newWorld(t, max(90, number))
		defer w.end()
		names := make([]string, number) // guarded by w.mu
		for i := range names {
			names[i] = fmt.Sprintf("r%d", i+1)
		}
		replicas := make(map[string]*replica)
		for _, name := range names {
			replicas[name] = w.join(name)
		}
		time.Sleep(5 * time.Second)
		w.mu.Lock()
		w.openTime = 5 * time.Millisecond
		w.mu.Unlock()
		ctx, stop := context.WithCancel(t.Context())
		var load sync.WaitGroup
		for i := range names {
			load.Go(func() {
				for ctx.Err() == nil {
					tenant := w.names[rand.IntN(len(w.names))]
					w.mu.Lock()
					name := names[i]
					at := w.replicas[name+":80"]
					w.mu.Unlock()
					if status, answer := at.post(tenant); status != 200 || !strings.HasPrefix(answer, "hello at ") {
						t.Errorf("%s answered for %s: %d %s", name, tenant, status, answer)
					}
					time.Sleep(time.Duration(2*number*max(number/10, 1)) * time.Millisecond)
				}
			})
		}
		for i, name := range slices.Clone(names) {
			old := replicas[name]
			if newFirst {
				next := w.join(name + "-new").name
				w.mu.Lock()
				names[i] = next
				w.mu.Unlock()
			}
			if err := old.drain(); err != nil {
				t.Error(err)
			}
			if !newFirst {
				w.join(name)
			}
			time.Sleep(fleet.DefaultPatience) // as a server's Shutdown waits for requests
			if err := old.Close(); err != nil {
				t.Error(err)
			}
			time.Sleep(time.Second)
		}
		stop()
		load.Wait()
		time.Sleep(4 * fleet.DefaultQuiet)
		if w.served < 1000 {
			t.Errorf("only %d requests", w.served)
		}
		moves := float64(w.count()-len(w.names)) / float64(len(w.names))
		t.Logf("%.2f moves a tenant", moves)
		if moves > most+0.03 {
			t.Errorf("want %.2f", most)
		}
		w.spread(number)
	})
}

// Goal: when a replica dies, only its tenants move. Each reaches a live replica just after the TTL, without
// the planner.
func death(t *testing.T) {
	virtual(t, func(t *testing.T) {
		w := newWorld(t, 300)
		defer w.end()
		for i := range 4 {
			w.join(fmt.Sprintf("r%d", i+1))
		}
		time.Sleep(10 * time.Second)
		w.spread(4)
		before, start, dead := w.count(), time.Now(), ""
		for _, r := range w.all { // the one that plans dies, too
			if r.plans() {
				r.kill()
				dead = r.name
				break
			}
		}
		for w.total() < len(w.names) || w.loads()[dead] > 0 {
			time.Sleep(10 * time.Millisecond)
			if time.Since(start) > time.Minute {
				t.Fatal(w.loads())
			}
		}
		if took := time.Since(start); took > holder.DefaultTTL+200*time.Millisecond {
			t.Errorf("all are served %v after the death", took)
		}
		if moved := w.count() - before; moved != 75 {
			t.Errorf("%d tenants were opened, the dead one had 75", moved)
		}
		w.spread(3)
	})
}

// Goal: replicas die, come back, leave, are cut off and cordoned in any order, and
// no two ever serve one tenant. Soon after the last fault all tenants are served,
// within minutes evenly, and then nothing moves.
func TestLife(t *testing.T) {
	longtest.Require(t)
	for seed := range uint64(1) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			virtual(t, func(t *testing.T) { life(t, rand.New(rand.NewPCG(seed, 1))) })
		})
	}
}

const rest = 2 * time.Minute

func life(t *testing.T, random *rand.Rand) {
	w := newWorld(t, 2000)
	defer w.end()
	const names = 10
	running := make(map[string]*replica)
	for i := range names {
		name := fmt.Sprintf("r%d", i)
		running[name] = w.join(name)
	}
	time.Sleep(10 * time.Second)
	w.spread(names)
	for range 30 {
		name := fmt.Sprintf("r%d", random.IntN(names))
		r, pause := running[name], time.Duration(random.Int64N(int64(15*time.Second)))
		switch action := random.IntN(5); {
		case r == nil:
			t.Log(name, "comes back")
			running[name] = w.join(name)
		case len(running) > names/2 && action == 0:
			t.Log(name, "is killed")
			r.kill()
			delete(running, name)
		case len(running) > names/2 && action == 1:
			t.Log(name, "leaves")
			r.leave()
			delete(running, name)
		case action == 2:
			t.Log(name, "is cut off for", pause)
			r.link.set(false)
			time.Sleep(pause)
			r.link.set(true)
		case action == 3:
			t.Log(name, "is cordoned for", pause)
			if err := fleet.Cordon(t.Context(), w.store, "books", name); err != nil {
				t.Error(err)
			}
			time.Sleep(pause)
			if err := fleet.Uncordon(t.Context(), w.store, "books", name); err != nil {
				t.Error(err)
			}
		}
		time.Sleep(time.Duration(random.Int64N(int64(5 * time.Second))))
	}
	time.Sleep(holder.DefaultTTL + 5*time.Second)
	if total := w.total(); total != len(w.names) {
		t.Errorf("%d of %d tenants are served", total, len(w.names))
	}
	time.Sleep(10 * time.Minute)
	w.spread(len(running))
	before := w.count()
	time.Sleep(rest)
	if w.count() != before {
		t.Errorf("%d tenants moved at rest", w.count()-before)
	}
}
