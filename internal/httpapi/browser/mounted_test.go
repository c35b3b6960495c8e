package browser

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"example.com/tenure/auth"
	"example.com/tenure/embedded"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/node"
)

// TestMountedPage opens the page of a spare behind a login. The cluster uses TLS, and the browser does not.
func TestMountedPage(t *testing.T) {
	b := openBrowser(t)
	replicas := openReplicas(t, b.ctx, 4)
	spare := replicas[3]
	const markup = `<img src=x onerror=window.injected=1></script>`
	_, err := spare.Holder().Acquire(b.ctx, markup)
	must(t, err)

	mux := http.NewServeMux()
	mux.HandleFunc("/login", func(w http.ResponseWriter, r *http.Request) {
		http.SetCookie(w, &http.Cookie{Name: "session", Value: "1"})
		http.Redirect(w, r, "/ops/locks?from=login", http.StatusFound)
	})
	mux.HandleFunc("/ops/locks", func(w http.ResponseWriter, r *http.Request) {
		if _, err := r.Cookie("session"); err != nil {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		spare.StatusPage().ServeHTTP(w, r)
	})
	server := httptest.NewServer(mux)
	defer server.Close()

	b.run(chromedp.EmulateViewport(1100, 600), chromedp.Navigate(server.URL+"/login"))
	b.await("#seats", "3 of 3 held")
	b.await("#found a", markup)
	b.screenshot("mounted")

	// The page keeps refreshing after the voter that has served it stops.
	var voter int
	b.run(evaluate(`+/by r(\d)/.exec(document.getElementById("updated").innerText)[1]`, &voter))
	must(t, replicas[voter].Close())
	_, err = spare.Holder().Acquire(b.ctx, "later")
	must(t, err)
	b.await("#found a", "later")

	const unharmed = `!window.injected && !document.querySelector("img")`
	b.until("a list without the markup's effect", unharmed)
	b.follow("#found a")
	b.await("#changes h2", "History of ."+markup)
	b.until("a history without the markup's effect", unharmed)
}

// openReplicas starts one replica after the other, so the first three vote.
func openReplicas(t *testing.T, ctx context.Context, count int) (replicas []*embedded.Replica) {
	dir := t.TempDir()
	ca, err := auth.NewAuthority("test")
	must(t, err)
	issued, err := ca.Issue(auth.DefaultNodeName)
	must(t, err)
	write := func(name string, content []byte) string {
		must(t, os.WriteFile(filepath.Join(dir, name), content, 0o600))
		return filepath.Join(dir, name)
	}
	files, err := auth.Files(write("cert", issued.Cert), write("key", issued.Key), write("ca", ca.Cert))
	must(t, err)
	t.Cleanup(func() {
		var closing sync.WaitGroup
		for _, r := range replicas {
			closing.Go(func() { r.Close() })
		}
		closing.Wait()
	})
	var seeds []string
	for i := range count {
		id := fmt.Sprint("r", i)
		seeds = append(seeds, freeport.For(t))
		r, err := embedded.Open(ctx, embedded.Config{
			Voters: &embedded.Voters{Name: "reports", Seeds: seeds},
			Node:   node.Config{ID: id, Listen: seeds[i], Dir: filepath.Join(dir, id), TLS: &auth.TLS{Credentials: files}},
		})
		must(t, err)
		replicas = append(replicas, r)
		if i == 0 {
			must(t, r.Init(ctx))
		}
		for r.Ready() != nil {
			must(t, ctx.Err())
			time.Sleep(50 * time.Millisecond)
		}
	}
	return replicas
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
