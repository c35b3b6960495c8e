package httpapi

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"example.com/tenure"
)

const (
	resolveTimeout = time.Second
	resolveEvery   = 30 * time.Second

	// A node that served a request within trustFor gets the next one without a probe.
	trustFor = time.Second
	// probeStagger is how long a probe runs before the next node is probed too.
	probeStagger = 300 * time.Millisecond
	// While a request is outstanding, its node is probed after monitorFirst and then
	// every monitorEvery. It has monitorStagger to respond.
	monitorFirst   = time.Second
	monitorEvery   = 5 * time.Second
	monitorStagger = 1500 * time.Millisecond
)

// A target is one node behind a configured address.
type target struct {
	addr string // as configured; sent as the Host header
	dial string // addr, or one of several IP addresses that its name has
}

func (t target) String() string {
	if t.dial == t.addr {
		return t.addr
	}
	return t.addr + " (" + t.dial + ")"
}

// targets resolves a client's addresses and remembers which node works.
type targets struct {
	addrs  []string
	lookup func(ctx context.Context, host string) ([]string, error)

	mu        sync.Mutex
	all       []target
	voters    []target // that a spare has named
	resolved  time.Time
	preferred target
	served    time.Time // when preferred last served a request
}

// order returns the targets, starting with the preferred one, and whether that one
// served a request recently.
func (ts *targets) order(ctx context.Context) (order []target, trusted bool) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	if len(ts.addrs) > 0 && time.Since(ts.resolved) > resolveEvery {
		ts.mu.Unlock()
		all := ts.resolve(ctx)
		ts.mu.Lock()
		ts.all, ts.resolved = all, time.Now()
	}
	return startingAt(slices.Concat(ts.all, ts.voters), ts.preferred), time.Since(ts.served) < trustFor
}

func startingAt(all []target, first target) []target {
	i := max(slices.Index(all, first), 0)
	return slices.Concat(all[i:], all[:i])
}

func (ts *targets) resolve(ctx context.Context) []target {
	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()
	found := make([][]target, len(ts.addrs))
	var lookups sync.WaitGroup
	for i, addr := range ts.addrs {
		lookups.Go(func() {
			host, port, _ := net.SplitHostPort(addr)
			ips, _ := ts.lookup(ctx, host) // the dialer reports a failed lookup
			if len(ips) < 2 {
				found[i] = []target{{addr, addr}}
				return
			}
			for _, ip := range ips {
				found[i] = append(found[i], target{addr, net.JoinHostPort(ip, port)})
			}
		})
	}
	lookups.Wait()
	return slices.Concat(found...)
}

// prefer makes t the first target. served is zero if t has to be probed first.
func (ts *targets) prefer(t target, served time.Time) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	ts.preferred, ts.served = t, served
}

type health int

const (
	unreachable health = iota
	responding
	ready
)

func (c *Client) probe(ctx context.Context, t target) health {
	request, err := c.newRequest(ctx, call{method: http.MethodGet, path: "/readyz"}, t, nil)
	if err != nil {
		return unreachable
	}
	response, err := c.http.Do(request)
	if err != nil {
		return unreachable
	}
	drain(response.Body)
	if response.StatusCode != http.StatusOK {
		return responding
	}
	return ready
}

// choose probes the targets in order, overlapping slow probes, and returns the first
// whose health is at least want. Failing that, it returns the best that it found
// within stagger of starting the last probe.
func (c *Client) choose(ctx context.Context, order []target, want health, stagger time.Duration) (best target, found health) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type result struct {
		target
		health
	}
	results := make(chan result, len(order))
	best = order[0]
	for started, finished := 0, 0; finished < len(order) && found < want; {
		if started < len(order) {
			go func(t target) { results <- result{t, c.probe(ctx, t)} }(order[started])
			started++
		}
		select {
		case r := <-results:
			finished++
			if r.health > found {
				best, found = r.target, r.health
			}
		case <-time.After(stagger):
			if started == len(order) && found > unreachable {
				return best, found
			}
		}
	}
	return best, found
}

var errAbandoned = errors.New("the node stopped responding or lost its leader")

// monitor abandons an outstanding request to order[0] when that node is no longer
// ready and another one is. A slow request to a healthy node continues.
func (c *Client) monitor(ctx context.Context, order []target, abandon context.CancelCauseFunc) {
	for pause := monitorFirst; ; pause = monitorEvery {
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return
		}
		round, cancel := context.WithTimeout(ctx, time.Duration(len(order)+1)*monitorStagger)
		best, found := c.choose(round, order, ready, monitorStagger)
		cancel()
		if found == ready && best != order[0] && ctx.Err() == nil {
			c.targets.prefer(best, time.Time{})
			abandon(errAbandoned)
			return
		}
	}
}

// attemptMonitored sends the call to order[0]. A call that is safe to repeat is
// monitored until its response body is closed.
func (c *Client) attemptMonitored(ctx context.Context, call call, order []target, body []byte) (*http.Response, error) {
	if len(order) == 1 || call.changes() && !call.idempotent {
		return c.attempt(ctx, call, order[0], body)
	}
	ctx, abandon := context.WithCancelCause(ctx)
	monitoring, stop := context.WithCancel(ctx)
	go c.monitor(monitoring, order, abandon)
	release := func() { stop(); abandon(nil) }
	response, err := c.attempt(ctx, call, order[0], body)
	if err != nil {
		release()
		return nil, err
	}
	if call.download {
		stop()
	}
	response.Body = releasingBody{response.Body, release}
	return response, nil
}

type releasingBody struct {
	io.ReadCloser
	release func()
}

func (b releasingBody) Close() error {
	defer b.release()
	return b.ReadCloser.Close()
}

// open sends the call to one node after another and returns the first successful
// response. It probes before it sends, because a change that was sent to a frozen
// node cannot be repeated safely.
func (c *Client) open(ctx context.Context, call call) (*http.Response, error) {
	var body []byte
	if call.body != nil {
		var err error
		if body, err = json.Marshal(call.body); err != nil {
			return nil, &tenure.InvalidError{Key: call.key, Field: "body", Value: err.Error(), Bound: "encodable as JSON"}
		}
	}
	want, stagger := ready, probeStagger
	if call.local {
		want = responding
	}
	order, trusted := c.targets.order(ctx)
	if deadline, ok := ctx.Deadline(); ok {
		stagger = max(min(stagger, time.Until(deadline)/time.Duration(len(order)+1)), time.Millisecond)
	}
	var failed error
	listed := slices.Clone(order)
	for ; len(order) > 0; order, trusted = order[1:], false {
		if len(order) > 1 && !trusted {
			best, _ := c.choose(ctx, order, want, stagger)
			order = startingAt(order, best)
		}
		response, err := c.attemptPastSpares(ctx, call, order, body)
		if err == nil {
			served := time.Now()
			if call.local { // does not show that the node is ready
				served = time.Time{}
			}
			c.targets.prefer(order[0], served)
			return response, nil
		}
		var unavailable *tenure.UnavailableError
		if !errors.As(err, &unavailable) {
			return nil, err
		}
		c.targets.prefer(order[1%len(order)], time.Time{})
		if unavailable.MaybeApplied {
			return nil, err
		}
		failed = further(failed, err)
		if ctx.Err() != nil {
			break
		}
		for _, voter := range c.targets.referred() {
			if !slices.Contains(listed, voter) {
				listed = append(listed, voter)
				order = slices.Insert(order, 1, voter)
			}
		}
	}
	return nil, failed
}
