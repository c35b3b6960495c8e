package fleet_test

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"example.com/tenure/fleet"
	"example.com/tenure/internal/wire/wiretest"
)

// joinOn starts replicas whose links can be cut.
func (c *callFleet) joinOn(network *wiretest.Net, count int) (all []*callReplica) {
	for i := range count {
		name := fmt.Sprint("r", i)
		host := network.Host(name)
		dial := func(ctx context.Context, _, addr string) (net.Conn, error) { return host.Dial(ctx, addr) }
		r := c.join(name, true, func(cfg *fleet.Config[string]) { cfg.Transport = &http.Transport{DialContext: dial} })
		l, err := host.Listen(name + ":80")
		if err != nil {
			c.t.Fatal(err)
		}
		go r.server.Serve(r.Listener(l))
		all = append(all, r)
	}
	return all
}

func linkCauses(t *testing.T, cluster fleet.Cluster, name string) (causes string) {
	status, err := fleet.ReadStatus(context.Background(), cluster, name)
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range status.Problems {
		if p.Kind == "link" {
			causes += p.Cause + "\n"
		}
	}
	return causes
}

func TestThirdReplicaRelaysOverABrokenLink(t *testing.T) {
	for _, count := range []int{3, 8} { // of eight replicas, r0 and r4 do not probe each other
		t.Run(fmt.Sprint(count), func(t *testing.T) {
			callTest(t, func(t *testing.T, c *callFleet) { breakOneLink(t, c, count) })
		})
	}
}

func breakOneLink(t *testing.T, c *callFleet, count int) {
	network := wiretest.NewNet()
	all := c.joinOn(network, count)
	from, to := all[0], all[count/2]
	tenant := to.wake(t, "t")
	call := registerAll("m", func(context.Context, string, int) (int, error) { return 1, nil }, all...)[0]
	served := func() bool {
		w := httptest.NewRecorder()
		request := httptest.NewRequest("POST", "/", strings.NewReader("body"))
		request.Header.Set("Tenant", tenant)
		from.server.Handler.ServeHTTP(w, request)
		_, err := call(t.Context(), tenant, 0)
		return w.Code == http.StatusOK && err == nil
	}
	serveFor := func(when string, seconds int) (causes string) {
		for range seconds {
			if !served() {
				t.Fatalf("a request failed %s", when)
			}
			time.Sleep(time.Second)
		}
		return linkCauses(t, c.store, "f")
	}
	serveFor("before the fault", 1)

	network.Cut(from.name, to.name)
	began := time.Now()
	served() // it waits on a pooled connection
	if took := time.Since(began); took > 15*time.Second {
		t.Errorf("the first request took %v", took)
	}
	if causes := serveFor("during the fault", 15); !strings.Contains(causes, to.name+" (relayed by r") {
		t.Errorf("the problems are %q", causes)
	}

	if causes := serveFor("later", 15); count == 3 && !strings.Contains(causes, from.name+" (relayed by r") {
		t.Errorf("the other direction is missing in %q", causes)
	}

	network.Heal(from.name, to.name)
	if causes := serveFor("after the repair", 15); causes != "" {
		t.Errorf("after the repair, the problems are %q", causes)
	}
	for _, r := range all {
		if r != from && r != to {
			r.Close()
		}
	}
	serveFor("after the relay has stopped", 1)
	if opens := c.opens.Load(); opens != 1 {
		t.Errorf("the tenant opened %d times", opens)
	}
}

func TestRelayDoesNotHideAnUnreachableReplica(t *testing.T) {
	callTest(t, func(t *testing.T, c *callFleet) {
		network := wiretest.NewNet()
		c.joinOn(network, 4)
		network.Cut("r0", "r1")
		network.Cut("r0", "r2")
		time.Sleep(45 * time.Second)
		status, err := fleet.ReadStatus(t.Context(), c.store, "f")
		if err != nil || !status.Replicas[0].Unreachable {
			t.Errorf("the replicas are %+v (%v)", status.Replicas, err)
		}
	})
}

func TestBrokenLinkWithoutListenerIsAProblem(t *testing.T) {
	inWorld(t, 3, 6, func(w *world) {
		w.change = func(c *fleet.Config[*book]) {
			c.Transport = &http.Transport{DialContext: func(ctx context.Context, network, addr string) (net.Conn, error) {
				if c.Replica == "r1" && addr == "r2:80" {
					addr = "nowhere"
				}
				return w.dial(ctx, network, addr)
			}}
		}
	}, func(w *world, _ []*replica) {
		time.Sleep(30 * time.Second)
		if causes := linkCauses(t, w.store, "books"); !strings.Contains(causes, "r2 (relayed by no replica)") {
			t.Errorf("the problems are %q", causes)
		}
	})
}
