package main

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"

	"example.com/tenure/examples/ledger/demo"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
	"example.com/tenure/node"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestSignUpAndDelete(t *testing.T) {
	db, url := newDatabase(t, 0)
	peers, err := demo.FreePeers(2)
	must(t, err)
	nodes := peers[0].Node
	n, err := node.Open(t.Context(), node.Config{ID: "n1", Listen: nodes, Storage: node.MemoryStorage(), Peers: []node.Peer{{ID: "n1", Addr: nodes}}})
	must(t, err)
	var replicas sync.WaitGroup
	t.Cleanup(func() { replicas.Wait(); n.Close() })
	for _, p := range peers {
		replicas.Go(func() {
			if err := serve(t.Context(), p.ID, p.HTTP, nodes, url, true); err != nil {
				t.Error(err)
			}
		})
		await(t, p.ID, func() bool {
			conn, err := net.Dial("tcp", p.HTTP)
			return err == nil && conn.Close() == nil
		})
	}
	for i, step := range []struct {
		method, path, body string
		status             int
		want               string
	}{
		{"GET", "ann/entries", "", 404, ""},
		{"PUT", "a%00b", "", 400, "invalid tenant"},
		{"PUT", "ann", "", 204, ""},
		{"POST", "ann/entries", `{"id":"a","text":"old"}`, 200, `"seq":1`},
		{"PUT", "ann", "", 204, ""},
		{"GET", "ann/entries", "", 200, "old"},
		{"PUT", "o'brien", "", 204, ""},
		{"POST", "o'brien/entries", `{"id":"a","text":"kept"}`, 200, ""},
		{"DELETE", "ann", "", 204, ""},
		{"DELETE", "ann", "", 204, ""},
		{"GET", "ann/entries", "", 404, ""},
		{"PUT", "ann", "", 204, ""},
		{"POST", "ann/entries", `{"id":"a","text":"new"}`, 200, `"seq":1`},
		{"DELETE", "ann", "", 204, ""},
	} {
		request, err := http.NewRequest(step.method, "http://"+peers[i%2].HTTP+"/tenants/"+step.path, strings.NewReader(step.body))
		must(t, err)
		response, err := http.DefaultClient.Do(request)
		must(t, err)
		body, err := io.ReadAll(response.Body)
		must(t, errors.Join(err, response.Body.Close()))
		if response.StatusCode != step.status || !strings.Contains(string(body), step.want) {
			t.Fatalf("step %d, %v: got %s: %s", i, step, response.Status, body)
		}
	}
	wantTexts(t, db, "kept")
}

func wantTexts(t *testing.T, db database, want string) {
	t.Helper()
	var got string
	if err := db.QueryRow(t.Context(), `SELECT string_agg(text, ' ') FROM entry`).Scan(&got); err != nil || got != want {
		t.Errorf("the table holds %q, want %q: %v", got, want, err)
	}
}

// A deletion is paused halfway and resumes after the name has been reused.
func TestInterruptedDeletion(t *testing.T) {
	const tenant = "tenant-1"
	ctx := t.Context()
	db, _ := newDatabase(t, 1)
	h, err := holder.New(holder.Config{Store: holdertest.NewStore(nil), Replica: "r"})
	must(t, err)
	defer h.Close(ctx)
	var lease *holder.Lease
	next := func() *holder.Lease {
		if lease != nil {
			must(t, lease.Release(ctx))
		}
		lease, err = h.Acquire(ctx, tenant)
		must(t, err)
		return lease
	}
	write := func(text string) *ledger {
		l, err := db.openAccount(ctx, tenant, next())
		must(t, err)
		l.ctx = context.Background() // a paused owner does not notice that its lease is over
		_, err = l.append(text, text)
		must(t, err)
		return l
	}
	old, eraser := write("old"), next()
	must(t, db.markErased(ctx, tenant, eraser.Epoch()))
	if _, err := old.append("late", "late"); err == nil {
		t.Error("a write after the deletion was acknowledged")
	}
	if _, err := db.openAccount(ctx, tenant, next()); !errors.Is(err, fleet.ErrNoTenant) {
		t.Errorf("opening a deleted tenant: %v", err)
	}
	must(t, db.signUp(ctx, tenant))
	if got := write("new").all(); len(got) != 1 {
		t.Errorf("the new account has the entries %v", got)
	}
	must(t, db.deleteErased(ctx, tenant))
	if err := db.eraseAccount(ctx, tenant, eraser); err == nil {
		t.Error("a stale deletion succeeded")
	}
	wantTexts(t, db, "new")
}
