// Package browser looks at a node's page with a real browser. It is a module of
// its own, so that nobody else needs what drives one.
package browser

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/node"
)

var screenshots = flag.String("screenshots", "", "directory to write screenshots to")
var chartTime = flag.Duration("charts", 0, "how long to let the charts fill before their screenshot")

// TestPage follows an incident through a proxy that serves the page under a prefix.
func TestPage(t *testing.T) {
	b := openBrowser(t)
	n := openNode(t, b.ctx)
	var proxyDown atomic.Bool
	forward := http.StripPrefix("/tenure", httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: n.Addr()}))
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if proxyDown.Load() {
			w.WriteHeader(http.StatusBadGateway)
			return
		}
		forward.ServeHTTP(w, r)
	}))
	defer proxy.Close()
	b.run(chromedp.EmulateViewport(1100, 600), chromedp.Navigate(proxy.URL+"/tenure/"))

	// The page recovers from a proxy error without a reload.
	proxyDown.Store(true)
	b.await("#offline", "Cannot refresh .HTTP 502")
	b.screenshot("offline")
	r1, r2 := join(t, b.ctx, n, "r1"), join(t, b.ctx, n, "r2")
	proxyDown.Store(false)
	b.await("#fleets tr", "books 2 6 0 0 healthy")
	b.await("#offline[hidden]", "")
	b.screenshot("cluster")

	// Links lead from the cluster to a tenant.
	b.follow("#fleets a")
	b.await("#fleets tr", "r2 3 0 0 - running")

	// Load and a failing tenant appear without a reload, and no secret does.
	stop := generateLoad(b.ctx, r1, r2)
	b.await("#state", "Fleet books needs attention State: 1 failing")
	b.await("#problems tr", "requests fail fjord r. .* postgres://app:[*]{3}@db")
	b.await("#busiest tbody tr:first-child", "^ ?acme r")
	b.await(".charts figure:has(rect)", "Requests.s")
	time.Sleep(*chartTime)
	b.screenshot("fleet")
	stop()
	b.until("a page without secrets", `!/s3cret|hop=[A-Z2-7]/.test(document.documentElement.outerHTML)`)
	b.follow(`#fleets a[href$="r1"]`)
	b.follow("#found a")
	b.await("nav", "Fleet books . Replica r1 . books/t/")
	if err := fleet.Cordon(b.ctx, n, "books", "r1"); err != nil {
		t.Fatal(err)
	}
	b.await("#changes tr", `r1/\S+ r2/\S+ \d+ handover: cordoned`)
	b.await(".timeline", `r1/\S+ .*r2/`)
	b.screenshot("tenant")

	// A stopped fleet stays on the page, among many other keys.
	r1.Close()
	r2.Close()
	fill(t, b.ctx, n, 100_000)
	b.follow("h1 a")
	b.await("#fleets tr.bad", "books 0 6 0 0 no replica is running, 6 unserved")
	b.follow("#fleets a")
	b.screenshot("stopped")

	var width int
	var color string
	b.run(
		chromedp.Func(preferDark),
		chromedp.EmulateViewport(390, 800),
		chromedp.Evaluate[chromedp.Void](`document.querySelector('[name="key"]').focus()`),
		chromedp.KeyEvent("acme"),
	)
	b.follow("#find button")
	b.await("#found tr", `books/t/acme \d+ free`)
	b.follow("#found a")
	b.run(evaluate(`document.documentElement.scrollWidth`, &width), evaluate(`getComputedStyle(document.body).color`, &color))
	b.screenshot("phone")
	if width > 390 || color != "rgb(255, 255, 255)" {
		t.Errorf("on a dark screen of 390 pixels, the page is %d wide and its text is %s", width, color)
	}
}

type browser struct {
	t   *testing.T
	ctx context.Context
}

func openBrowser(t *testing.T) browser {
	program, err := exec.LookPath("chromium")
	if err != nil || testing.Short() {
		t.Skip("needs chromium, and is not short")
	}
	options := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.ExecPath(program), chromedp.StartTimeout(time.Minute),
		chromedp.Flag("disable-background-networking", true), chromedp.Flag("no-proxy-server", true),
		chromedp.Flag("disable-quic", true), chromedp.Flag("disable-component-update", true), chromedp.Flag("disable-sync", true),
		chromedp.Flag("host-resolver-rules", "MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"))
	if os.Geteuid() == 0 {
		options = append(options, chromedp.NoSandbox) // it does not start as root otherwise
	}
	ctx, cancel := context.WithTimeout(context.Background(), 4*time.Minute+*chartTime)
	t.Cleanup(cancel)
	ctx, cancel = chromedp.NewExecAllocator(ctx, options...)
	t.Cleanup(cancel)
	ctx, cancel = chromedp.NewContext(ctx)
	t.Cleanup(cancel)
	return browser{t, ctx}
}

func (b browser) run(actions ...chromedp.Action[chromedp.Void]) {
	b.t.Helper()
	if err := chromedp.Do(b.ctx, actions...); err != nil {
		b.t.Fatal(err)
	}
}

// store returns an action that saves the result of another one.
func store[T any](action chromedp.Action[T], result *T) chromedp.Action[chromedp.Void] {
	return chromedp.Func(func(ctx context.Context, target *chromedp.Target) (err error) {
		*result, err = action(ctx, target)
		return err
	})
}

func evaluate[T any](expression string, result *T) chromedp.Action[chromedp.Void] {
	return store(chromedp.Evaluate[T](expression), result)
}

func preferDark(ctx context.Context, target *chromedp.Target) error {
	features := []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: "dark"}}
	_, err := cdp.Call(ctx, target, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{Features: features})
	return err
}

// follow clicks the first matching element and waits for the next page.
func (b browser) follow(selector string) {
	b.t.Helper()
	b.await(selector, "")
	b.run(chromedp.Evaluate[chromedp.Void](fmt.Sprintf(`window.leaving = true; document.querySelector(%q).click()`, selector)))
	b.until("the page behind "+selector, `!window.leaving && document.readyState === "complete"`)
}

// await waits until the text of a matching element matches a pattern.
func (b browser) await(selector, pattern string) {
	b.t.Helper()
	b.until(fmt.Sprintf("%s to match %q", selector, pattern),
		fmt.Sprintf(`[...document.querySelectorAll(%q)].some(e => RegExp(%q).test(e.innerText.replace(/\s+/g, " ")))`, selector, pattern))
}

// until waits for a JavaScript condition. It uses Evaluate, because chromedp's Poll and
// its selectors use a cached page context, which can be stale after a navigation.
// Evaluate fails if it overlaps a navigation, so errors are retried.
func (b browser) until(what, condition string) {
	b.t.Helper()
	var err error
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(50 * time.Millisecond) {
		var met bool
		if err = chromedp.Do(b.ctx, evaluate(condition, &met)); err == nil && met {
			return
		}
	}
	var text string
	b.run(evaluate(`document.body.innerText`, &text))
	b.t.Fatalf("timed out waiting for %s (last error: %v)\n%s", what, err, text)
}

func (b browser) screenshot(name string) {
	if *screenshots == "" {
		return
	}
	var png []byte
	b.run(store(chromedp.FullScreenshot(100), &png))
	if err := os.WriteFile(filepath.Join(*screenshots, name+".png"), png, 0o644); err != nil {
		b.t.Fatal(err)
	}
}

func join(t *testing.T, ctx context.Context, n *node.Node, replica string) *fleet.Fleet[int] {
	f, err := fleet.Join(ctx, fleet.Config[int]{
		Name: "books", Cluster: n, Replica: replica, Tenants: fleet.Fixed("acme", "birch", "cedar", "delta", "ember", "fjord"),
		Quiet: time.Second, // rebalances promptly if the second replica misses the first placement
		Open:  func(context.Context, string, *holder.Lease) (int, error) { return 0, nil },
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return f
}

// generateLoad sends requests until stop is called. acme is hot, and fjord fails.
func generateLoad(ctx context.Context, replicas ...*fleet.Fleet[int]) (stop func()) {
	ctx, stop = context.WithCancel(ctx)
	for tenant, pause := range map[string]time.Duration{"acme": 10, "birch": 100, "cedar": 200, "delta": 400, "fjord": 500} {
		for _, f := range replicas {
			go func() {
				for ; ctx.Err() == nil; time.Sleep(pause * time.Millisecond) {
					f.Do(ctx, tenant, func(context.Context, int) error {
						time.Sleep(rand.N(5 * time.Millisecond))
						if tenant == "fjord" {
							return fmt.Errorf("%w: connect to postgres://app:s3cret@db/books: too many clients", tenure.ErrUnavailable)
						}
						return nil
					})
				}
			}()
		}
	}
	return stop
}

func openNode(t *testing.T, ctx context.Context) *node.Node {
	addr := freeport.For(t)
	n, err := node.Open(ctx, node.Config{ID: "n1", Listen: addr, Peers: []node.Peer{{ID: "n1", Addr: addr}}, Storage: node.MemoryStorage()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })
	if err := n.WaitReady(ctx); err != nil {
		t.Fatal(err)
	}
	return n
}

func fill(t *testing.T, ctx context.Context, n *node.Node, leases int) {
	const batch = 5000
	for from := 0; from < leases; from += batch {
		keys := make([]string, batch)
		for i := range keys {
			keys[i] = fmt.Sprintf("tenant-%06d", from+i)
		}
		acquire(t, ctx, n, "replica/1", keys)
	}
}

func acquire(t *testing.T, ctx context.Context, n *node.Node, owner string, keys []string) {
	asks := make([]tenure.Ask, len(keys))
	for i, key := range keys {
		asks[i] = tenure.Ask{Key: key, RequestID: "1", TTL: time.Minute}
	}
	for _, result := range n.Acquire(ctx, tenure.AcquireRequest{Owner: owner, Asks: asks}) {
		if result.Err != nil {
			t.Fatal(result.Err)
		}
	}
}
