package seats

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/wire/wiretest"
	"example.com/tenure/node"
)

// withTwoSeeds returns the configurations of replicas whose seeds are the first two. Each letter of
// kinds is A for a replica that has run alone, or E for one with an empty directory.
func (l *lab) withTwoSeeds(kinds string) (all []Config) {
	for _, kind := range kinds {
		cfg := l.config()
		cfg.Seeds = cfg.Seeds[:2]
		all = append(all, cfg)
		if kind == 'E' {
			continue
		}
		alone := cfg.Node
		alone.Listen = "127.0.0.1:7400"
		alone.Advertise = alone.Listen
		alone.Peers = []node.Peer{{ID: alone.ID, Addr: alone.Listen}}
		alone.Network = wiretest.NewNet().Host("127.0.0.1")
		n, err := node.Open(l.Context(), alone)
		l.must(err)
		l.must(n.WaitReady(l.Context()))
		l.must(n.Close())
	}
	return all
}

// grantingClusters returns how many clusters grant a key to one of the running replicas.
func (l *lab) grantingClusters() int {
	clusters := make(map[string]bool)
	for _, r := range l.running {
		ctx, cancel := context.WithTimeout(l.Context(), 2*time.Second)
		_, err := r.holder.Acquire(ctx, fmt.Sprint(r.holder.Owner(), time.Now().UnixNano()))
		cancel()
		if err == nil {
			clusters[r.Lineage().ClusterID] = true
		}
	}
	return len(clusters)
}

func TestReplicasThatRanAloneInEveryOrder(t *testing.T) {
	orders := [][]int{{0, 1, 2}, {0, 2, 1}, {1, 0, 2}, {1, 2, 0}, {2, 0, 1}, {2, 1, 0}}
	for kinds, most := range map[string]int{"AAA": 0, "AAE": 0, "AEA": 1, "AEE": 1, "EEA": 1} {
		for i, order := range append(orders, orders[0]) {
			together := i == len(orders)
			t.Run(fmt.Sprint(kinds, order, together), func(t *testing.T) {
				simulate(t, func(l *lab) {
					all := l.withTwoSeeds(kinds)
					for _, i := range order {
						if _, err := l.open(all[i]); err != nil {
							l.refused(err, "empty "+all[i].Node.Dir)
						}
						if !together {
							time.Sleep(5 * time.Second)
						}
					}
					if kinds == "AEE" { // This fleet needs no operator.
						l.ready(l.running...)
						l.settle(10 * time.Second)
					}
					for _, r := range l.running {
						if _, err := r.Init(l.Context()); most == 0 {
							l.refused(err, "found cluster")
						}
					}
					if got := l.grantingClusters(); got != most {
						l.Errorf("%d clusters grant, want %d", got, most)
					}
				})
			})
		}
	}
}

func TestRemedyForReplicasThatRanAlone(t *testing.T) {
	simulate(t, func(l *lab) {
		all := l.withTwoSeeds("AAA")
		for range 2 { // A restart confirms nothing.
			l.stop(l.running...)
			for _, cfg := range all {
				l.start(cfg)
			}
			time.Sleep(15 * time.Second)
			for _, r := range l.running {
				l.refused(r.Ready(), "empty "+r.cfg.Node.Dir)
				l.refused(errors.New(l.logged()), "empty "+r.cfg.Node.Dir)
			}
		}
		kept := l.running[0].Lineage().ClusterID
		for _, r := range slices.Clone(l.running[1:]) {
			l.stop(r)
			l.must(os.RemoveAll(r.cfg.Node.Dir))
			l.start(r.cfg)
		}
		l.ready(l.running...)
		l.healthy()
		for _, r := range l.running {
			if problem := r.Seats().Problem; problem != "" {
				l.Errorf("%s still reports: %s", r.ID(), problem)
			}
		}
		if got := l.running[2].Lineage().ClusterID; got != kept {
			l.Errorf("the cluster is %s, want %s", got, kept)
		}
	})
}

func TestReplicasThatRanAloneAndCannotFindEachOther(t *testing.T) {
	for _, kinds := range []string{"AA", "EEAA"} { // The first two are partitioned, and the last two are no seeds.
		simulate(t, func(l *lab) {
			l.net.Cut("r1", "r2")
			for _, cfg := range l.withTwoSeeds(kinds) {
				l.start(cfg)
			}
			time.Sleep(20 * time.Second)
			_, err := l.running[len(kinds)-1].Init(l.Context())
			l.refused(err, "grants nothing")
			if got := l.grantingClusters(); got != 0 {
				l.Errorf("%s: %d clusters grant", kinds, got)
			}
		})
	}
}

// The balancer leads each replica to itself, as one with sticky sessions or with only one backend would.
func TestSeedThatIsALoadBalancerConfirmsNothing(t *testing.T) {
	simulate(t, func(l *lab) {
		cfg := l.withTwoSeeds("A")[0]
		cfg.Seeds = []string{"balancer:1"}
		balancer := l.net.Host("balancer")
		listener, err := balancer.Listen(cfg.Seeds[0])
		l.must(err)
		server := &http.Server{Handler: &httputil.ReverseProxy{
			Rewrite:      func(r *httputil.ProxyRequest) { r.SetURL(&url.URL{Scheme: "http", Host: cfg.Node.Advertise}) },
			Transport:    NewHTTPClient(node.Config{Network: balancer}).Transport,
			ErrorHandler: func(w http.ResponseWriter, _ *http.Request, _ error) { w.WriteHeader(http.StatusBadGateway) },
		}}
		go server.Serve(listener)
		defer server.Close()
		r := l.start(cfg)
		time.Sleep(20 * time.Second)
		l.refused(r.Ready(), "has adopted")
	})
}

func TestCheckLone(t *testing.T) {
	own := httpapi.Status{ClusterID: "own"}
	knowing := func(cluster string) httpapi.Status {
		return httpapi.Status{Seats: &httpapi.Seats{Lineage: httpapi.Lineage{ClusterID: cluster}}}
	}
	adopter := []httpapi.Status{knowing("own")}
	starting := knowing("own")
	starting.ClusterID = "other"
	self := []string{"127.0.0.1:1"}
	for name, test := range map[string]struct {
		found survey
		want  string
	}{
		"a seed has adopted the cluster": {survey{replicas: adopter}, "<nil>"},
		"it is the only seed":            {survey{own: self, seeds: []string{self[0], "[::1]:1"}}, "<nil>"},
		"the other seed is absent":       {survey{own: self, seeds: []string{self[0], "127.0.0.2:1"}}, "has adopted"},
		"the other seed has no address":  {survey{own: self, seeds: self, lookupErr: &net.DNSError{IsNotFound: true}}, "resolve"},
		"a spare knows another cluster":  {survey{replicas: append(adopter, knowing("other"))}, "cluster other"},
		"a starting node has another":    {survey{replicas: []httpapi.Status{starting}}, "cluster other"},
		"a seed still runs alone":        {survey{replicas: adopter, fixed: []httpapi.Status{{ClusterID: "other"}}}, "cluster other"},
		"a seed is frozen":               {survey{replicas: adopter, unidentified: map[string]error{"r3:1": context.DeadlineExceeded}}, "r3:1"},
		"the name server fails":          {survey{replicas: adopter, lookupErr: context.DeadlineExceeded}, "resolve"},
	} {
		if got := fmt.Sprint(checkLone(new(Config), own, test.found)); !strings.Contains(got, test.want) {
			t.Errorf("%s: got %s, want %s", name, got, test.want)
		}
	}
}
