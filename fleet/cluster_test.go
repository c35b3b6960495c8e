package fleet_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"example.com/tenure/client"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/node"
)

// startNodes starts a lease cluster of three nodes, and returns their addresses.
func startNodes(t *testing.T) (addrs []string, nodes []*node.Node) {
	t.Helper()
	var peers []node.Peer
	for i := range 3 {
		addrs = append(addrs, freeport.For(t))
		peers = append(peers, node.Peer{ID: fmt.Sprintf("n%d", i+1), Addr: addrs[i]})
	}
	for _, p := range peers {
		n, err := node.Open(t.Context(), node.Config{ID: p.ID, Listen: p.Addr, Peers: peers, Storage: node.MemoryStorage()})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { n.Close() })
		nodes = append(nodes, n)
	}
	return addrs, nodes
}

// Goal: replicas and gateways that embed no node follow the fleet through a client, even after the client's
// node has stopped.
func TestOverClients(t *testing.T) {
	t.Parallel()
	skipIfShort(t)
	addrs, nodes := startNodes(t)
	const replicas, tenants = 10, 200
	var names []string
	for i := range tenants {
		names = append(names, fmt.Sprintf("t%d", i))
	}
	join := func(replica string) *fleet.Fleet[string] {
		c, err := client.Dial(client.Config{Addrs: addrs})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		mux := http.NewServeMux()
		server := httptest.NewServer(mux)
		t.Cleanup(server.Close)
		cfg := fleet.Config[string]{Name: "f", Cluster: c, Tenants: fleet.Fixed(names...), Addr: server.Listener.Addr().String(), Replica: replica}
		if replica != "" {
			cfg.Open = func(_ context.Context, tenant string, _ *holder.Lease) (string, error) {
				return tenant + " at " + replica, nil
			}
		}
		f, err := fleet.Join(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		mux.Handle("/{tenant}", f.Handle(fleet.PathValue("tenant"), func(w http.ResponseWriter, _ *http.Request, v string) error {
			_, err := w.Write([]byte(v))
			return err
		}))
		return f
	}
	all := make([]*fleet.Fleet[string], replicas)
	var joining sync.WaitGroup
	for i := range all {
		joining.Go(func() { all[i] = join(fmt.Sprintf("r%d", i)) })
	}
	joining.Wait()
	gateway := join("")
	defer func() {
		var closing sync.WaitGroup
		for _, f := range append(all, gateway) {
			closing.Go(func() {
				if err := f.Close(); err != nil {
					t.Error(err)
				}
			})
		}
		closing.Wait()
	}()
	served := func() error {
		s := gateway.Status()
		if s.Tenants != tenants || len(s.Unserved) > 0 || len(s.Replicas) != replicas {
			return fmt.Errorf("%d of %d tenants are served by %d replicas", s.Tenants-len(s.Unserved), tenants, len(s.Replicas))
		}
		return nil
	}
	await(t, served)
	ask := func(name string) error {
		w := httptest.NewRecorder()
		r := httptest.NewRequest("GET", "/"+name, nil)
		r.SetPathValue("tenant", name)
		gateway.Handle(fleet.PathValue("tenant"), nil).ServeHTTP(w, r)
		if owner, ok := gateway.Owner(name); !ok || w.Body.String() != name+" at "+owner.Replica {
			return fmt.Errorf("%s: %d %s, owned by %+v", name, w.Code, w.Body, owner)
		}
		return nil
	}
	for _, name := range names {
		if err := ask(name); err != nil {
			t.Error(err)
		}
	}
	if err := nodes[0].Close(); err != nil {
		t.Error(err)
	}
	if err := all[0].Drain(t.Context()); err != nil {
		t.Error(err)
	}
	await(t, func() error {
		for _, name := range names {
			if owner, _ := gateway.Owner(name); owner.Replica == "r0" {
				return fmt.Errorf("the gateway sees %s at r0, which has left", name)
			}
		}
		return errors.Join(served(), ask(names[0]))
	})
	if err := ask("unknown"); err == nil || !strings.Contains(err.Error(), "404") {
		t.Errorf("an unknown tenant: %v", err)
	}
}

// await waits until check finds nothing wrong.
func await(t *testing.T, check func() error) {
	t.Helper()
	deadline := time.Now().Add(time.Minute)
	for err := check(); err != nil; err = check() {
		if time.Now().After(deadline) {
			t.Fatal(err)
		}
		time.Sleep(10 * time.Millisecond)
	}
}
