package fleet_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/internal/longtest"
)

// A disorder is a small world in which many things go wrong at once, with a model of what a
// service may see of it.
type disorder struct {
	*world
	settings fleet.Config[*book] // the durations of all replicas
	calm     context.Context     // calm is cancelled when the faults stop.

	guard  sync.Mutex
	random *rand.Rand
	rates  map[string]int // rates has the number of injected faults per 1,000 calls.
	calls  map[call]*calls
	done   map[string]int  // by request, how often it was done
	gone   map[string]bool // tenants that the list lacks
	up     int             // up counts the running replicas.
}

// A call is what a service knows of a tenant at one incarnation of a replica.
type call struct {
	at     fleet.Cluster // Each incarnation has its own Cluster value, which identifies it.
	tenant string
}

// The calls that are under way, and whether the tenant is open.
type calls struct{ warming, opening, open, closing, serving int }

func (d *disorder) draw(n int) int {
	d.guard.Lock()
	defer d.guard.Unlock()
	return d.random.IntN(n)
}

func (d *disorder) upTo(most time.Duration) time.Duration { return time.Duration(d.draw(int(most))) }

func (d *disorder) strikes(what string) bool {
	return d.calm.Err() == nil && d.draw(1000) < d.rates[what]
}

// suffer injects a random fault into a callback of the service.
func (d *disorder) suffer(ctx context.Context) error {
	pause := d.upTo(5 * time.Millisecond)
	switch {
	case d.strikes("slow"):
		pause = d.upTo(20 * time.Second)
	case d.strikes("hangs"):
		<-d.calm.Done()
	case d.strikes("waits for its context"):
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-d.calm.Done():
		}
	}
	time.Sleep(pause)
	if d.strikes("panics") {
		panic("poison")
	}
	if d.strikes("fails") {
		return errors.New("it fails")
	}
	return nil
}

// note changes what is known of a tenant at a replica, and checks it.
func (d *disorder) note(at fleet.Cluster, tenant, what string, change func(*calls)) {
	d.guard.Lock()
	defer d.guard.Unlock()
	c := d.calls[call{at, tenant}]
	if c == nil {
		c = new(calls)
		d.calls[call{at, tenant}] = c
	}
	change(c)
	if c.warming > 1 || c.opening+c.open > 1 || c.closing > c.open || c.serving > 0 && (c.open == 0 || c.closing > 0) {
		d.Errorf("%s of %s: %+v", what, tenant, *c)
	}
}

// configure injects faults into a replica's callbacks, and checks how they are called.
func (d *disorder) configure(c *fleet.Config[*book]) {
	me, opens, closes := c.Cluster, c.Open, c.Close
	c.Patience, c.OpenTimeout, c.Quiet, c.TTL = d.settings.Patience, d.settings.OpenTimeout, d.settings.Quiet, d.settings.TTL
	c.Cluster = hasty{c.Cluster, d}
	if d.draw(2) == 0 {
		c.Warm = func(ctx context.Context, tenant string) error {
			d.note(me, tenant, "Warm", func(c *calls) { c.warming++ })
			defer d.note(me, tenant, "Warm", func(c *calls) { c.warming-- })
			return d.suffer(ctx)
		}
	}
	c.Open = func(ctx context.Context, tenant string, l *holder.Lease) (b *book, err error) {
		d.note(me, tenant, "Open", func(c *calls) { c.opening++ })
		defer func() {
			d.note(me, tenant, "Open", func(c *calls) {
				c.opening--
				if b != nil {
					c.open++
				}
			})
		}()
		if err := d.suffer(ctx); err != nil {
			return nil, err
		}
		if l.AssertHeld() != nil { // too late
			return &book{tenant: tenant, lease: l}, nil
		}
		return opens(ctx, tenant, l)
	}
	c.Close = func(b *book) error {
		d.note(me, b.tenant, "Close", func(c *calls) { c.closing++ })
		defer d.note(me, b.tenant, "Close", func(c *calls) { c.closing--; c.open-- })
		defer closes(b)
		return d.suffer(context.Background())
	}
	c.Tenants = fleet.Poll(10*time.Second, func(ctx context.Context) (list []fleet.Tenant, err error) {
		err = d.suffer(ctx)
		d.guard.Lock()
		defer d.guard.Unlock()
		for _, name := range d.names {
			if !d.gone[name] {
				list = append(list, fleet.Tenant{Name: name})
			}
		}
		return list, err
	})
}

// A hasty cluster returns short pages, and its watches fall behind.
type hasty struct {
	fleet.Cluster
	*disorder
}

func (h hasty) List(ctx context.Context, l tenure.Listing) (tenure.Page, error) {
	l.Limit = 10
	return h.Cluster.List(ctx, l)
}

func (h hasty) Watch(o tenure.WatchOptions) (tenure.Watch, error) {
	w, err := h.Cluster.Watch(o)
	return hastyWatch{w, h.disorder}, err
}

type hastyWatch struct {
	tenure.Watch
	*disorder
}

func (w hastyWatch) Next(ctx context.Context) (tenure.Event, error) {
	e, err := w.Watch.Next(ctx)
	if err == nil && w.strikes("is missed") {
		e = tenure.Event{Kind: tenure.EventMissed}
	}
	return e, err
}

// come joins a replica whose requests are watched.
func (d *disorder) come(name string) *replica {
	r := d.join(name)
	r.mux.Handle("POST /do/{tenant}", r.Handle(fleet.PathValue("tenant"), func(_ http.ResponseWriter, req *http.Request, b *book) error {
		id, err := io.ReadAll(req.Body)
		d.note(r.link, b.tenant, "a request", func(c *calls) { c.serving++; d.done[string(id)]++ })
		defer d.note(r.link, b.tenant, "a request", func(c *calls) { c.serving-- })
		switch {
		case d.strikes("is broken"):
			return fleet.ErrBroken
		case d.strikes("streams"):
			<-req.Context().Done()
			return req.Context().Err()
		}
		time.Sleep(d.upTo(5 * time.Millisecond))
		return err
	}))
	return r
}

// ask makes requests, one after the other, until ctx ends.
func (d *disorder) ask(ctx context.Context, client int) {
	for n := 0; ctx.Err() == nil; n++ {
		time.Sleep(d.upTo(300 * time.Millisecond))
		d.mu.Lock()
		r := d.replicas[fmt.Sprintf("r%d:80", d.draw(disordered))]
		d.mu.Unlock()
		if r == nil {
			continue
		}
		id, tenant, w := fmt.Sprintf("%d.%d", client, n), d.names[d.draw(len(d.names))], httptest.NewRecorder()
		asked, cancel := context.WithTimeout(ctx, time.Minute) // for streams
		r.mux.ServeHTTP(w, httptest.NewRequestWithContext(asked, "POST", "/do/"+tenant, strings.NewReader(id)))
		cancel()
		d.guard.Lock()
		times := d.done[id]
		d.guard.Unlock()
		if times > 1 || w.Code == 200 && times == 0 || times > 0 && (w.Code == 404 || strings.Contains(w.Body.String(), "not applied")) {
			d.Errorf("a request for %s was done %d times, and answered with %d %s", tenant, times, w.Code, w.Body)
		}
	}
}

// disordered is how many replicas there are.
const disordered = 5

// maxQuarantined bounds the healthy tenants, of 30, that one run may quarantine. A tenant
// whose Open is slow during several kills in a row looks like their cause.
const maxQuarantined = 4

// strike injects a fault into a replica, and returns that replica or its replacement.
func (d *disorder) strike(r *replica) *replica {
	action, pause := d.draw(7), d.upTo(15*time.Second)
	switch action {
	case 0:
		d.Log(r.name, "is cut off for", pause)
		r.link.set(false)
		time.Sleep(pause)
		r.link.set(true)
		return r
	case 1:
		d.Log(r.name, "is cordoned for", pause)
		_ = fleet.Cordon(d.Context(), d.store, "books", r.name)
		time.Sleep(pause)
		for fleet.Uncordon(d.Context(), d.store, "books", r.name) != nil {
			time.Sleep(time.Second)
		}
		return r
	case 2:
		r.delay(d.upTo(30*time.Millisecond), 0)
		time.Sleep(pause)
		r.delay(0, 0)
		return r
	}
	d.guard.Lock()
	few := d.up < 3
	if !few {
		d.up--
	}
	d.guard.Unlock()
	switch {
	case few:
		return r
	case action == 3:
		d.Log(r.name, "is killed")
		r.kill()
	default:
		ctx, cancel := context.WithTimeout(d.Context(), pause)
		defer cancel()
		d.Log(r.name, "drains:", r.Drain(ctx))
		start := time.Now()
		_ = r.Close() // Close returns an error if a callback hangs.
		if took := time.Since(start); took > 4*d.settings.Patience+time.Second {
			d.Errorf("%s was closed after %v", r.name, took)
		}
	}
	time.Sleep(pause * time.Duration(d.draw(2)))
	r = d.come(r.name)
	d.guard.Lock()
	defer d.guard.Unlock()
	d.up++
	return r
}

// Goal: under concurrent faults of the replicas, the list, the cluster and the callbacks, the callbacks of
// one tenant never overlap, no request runs twice, and each successful Open has its Close. Once the faults
// stop, all tenants are soon served and eventually balanced, and nothing leaks.
func TestDisorder(t *testing.T) {
	longtest.Require(t)
	seed := rand.Uint64() // Set a fixed seed here to reproduce a run approximately.
	virtual(t, func(t *testing.T) {
		w := newWorld(t, 30)
		w.hangs = true
		calm, settle := context.WithCancel(context.Background())
		d := &disorder{
			world: w, calm: calm, random: rand.New(rand.NewPCG(seed, 1)), rates: make(map[string]int),
			calls: make(map[call]*calls), done: make(map[string]int), gone: make(map[string]bool), up: disordered,
		}
		w.change = d.configure
		for _, what := range []string{"slow", "hangs", "waits for its context", "panics", "fails", "is missed", "is broken", "streams"} {
			if d.draw(3) == 0 {
				d.rates[what] = []int{20, 60, 200}[d.draw(3)]
			}
		}
		some := func(of ...time.Duration) time.Duration { return of[d.draw(len(of))] }
		d.settings.Patience, d.settings.OpenTimeout = some(time.Second, 5*time.Second, 30*time.Second), some(time.Second, time.Minute)
		d.settings.Quiet, d.settings.TTL = some(5*time.Second, time.Minute), some(time.Second, 10*time.Second, 40*time.Second)
		t.Logf("seed %d: %v, patience %v, open timeout %v, quiet %v, TTL %v", seed, d.rates, d.settings.Patience, d.settings.OpenTimeout, d.settings.Quiet, d.settings.TTL)
		d.run(settle)
	})
}

func (d *disorder) run(settle func()) {
	ctx, stop := context.WithCancel(d.Context())
	var asking, acting sync.WaitGroup
	end := time.Now().Add(d.upTo(5 * time.Minute))
	all := make([]*replica, disordered)
	for i := range all {
		all[i] = d.come(fmt.Sprintf("r%d", i))
		asking.Go(func() { d.ask(ctx, i) })
	}
	quarantined := make(map[string]bool) // no tenant crashes a replica, so each is a false positive
	stopCounting := repeat(1, func(int) {
		ctx, cancel := context.WithTimeout(d.Context(), time.Second)
		defer cancel()
		s, _ := fleet.ReadStatus(ctx, d.store, "books") // empty during an outage
		for _, q := range s.Quarantined {
			quarantined[q.Tenant] = true
		}
		time.Sleep(5 * time.Second)
	})
	for i := range all {
		acting.Go(func() {
			for time.Sleep(d.upTo(30 * time.Second)); time.Now().Before(end); time.Sleep(d.upTo(30 * time.Second)) {
				all[i] = d.strike(all[i])
			}
		})
	}
	for time.Sleep(d.upTo(20 * time.Second)); time.Now().Before(end); time.Sleep(d.upTo(20 * time.Second)) {
		if d.draw(5) == 0 {
			d.store.SetReachable(false)
			time.Sleep(d.upTo(8 * time.Second))
			d.store.SetReachable(true)
		}
		lacks := d.draw(len(d.names))
		d.guard.Lock()
		for i, name := range d.names {
			d.gone[name] = i < lacks && i%2 == 0
		}
		d.guard.Unlock()
	}
	acting.Wait()
	d.guard.Lock()
	clear(d.gone)
	d.guard.Unlock()
	d.Log("nothing happens any more")
	settle()
	// Kills in quick succession can make suspects of healthy tenants. These wait for
	// their group and their turn, or for an operator to end their quarantine.
	const suspectsWait = 3 * time.Minute
	dismiss := repeat(1, func(int) {
		for _, q := range all[0].Status().Quarantined {
			d.Log(q.Tenant, "is released from quarantine:", fleet.Unquarantine(d.Context(), d.store, "books", q.Tenant))
		}
		time.Sleep(5 * time.Second)
	})
	d.servedWithin(time.Minute + 2*(d.settings.TTL+d.settings.Patience) + suspectsWait)
	stop()
	asking.Wait()
	stopCounting()
	d.Logf("%d healthy tenants were quarantined", len(quarantined))
	if len(quarantined) > maxQuarantined {
		d.Errorf("want at most %d: %v", maxQuarantined, quarantined)
	}
	for _, r := range d.all {
		if !slices.Contains(all, r) {
			_ = r.Close() // a killed replica would retry for the rest of the test
		}
	}
	time.Sleep(40 * time.Minute) // replicas that were killed again and again get no tenants for so long
	dismiss()
	d.spread(disordered)
	before := d.count()
	time.Sleep(rest)
	page, err := d.store.List(d.Context(), tenure.Listing{Limit: tenure.MaxListing})
	left := slices.DeleteFunc(page.Views, func(v tenure.View) bool {
		isClock := v.Record.Held && strings.HasPrefix(v.Record.Key, "books/counts/"+v.Record.Owner+`/{"clock":`)
		return isClock || strings.HasPrefix(v.Record.Key, "books/t/") || strings.HasPrefix(v.Record.Key, "books/m/") || v.Record.Key == "books/planner"
	})
	if s := all[0].Status(); err != nil || len(left) > 0 || d.count() != before || len(s.Unserved)+len(s.Moves) > 0 || len(s.Replicas) != disordered {
		d.Errorf("at rest %d tenants move, and there are %+v, %v; %+v", d.count()-before, left, err, s)
	}
	for _, r := range all {
		r.leave()
	}
	d.end()
	for c, calls := range d.calls {
		if *calls != (struct{ warming, opening, open, closing, serving int }{}) {
			d.Errorf("%s is left with %+v", c.tenant, *calls)
		}
	}
}
