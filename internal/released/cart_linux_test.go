package released_test

import (
	"bytes"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"example.com/tenure/internal/freeport"
	"example.com/tenure/internal/longtest"
	"example.com/tenure/internal/released"
)

// Today's cart continues with the keys, the node and the store of a release's cart that was killed.
func TestCartContinues(t *testing.T) {
	longtest.Require(t)
	program := filepath.Join(t.TempDir(), "cart")
	if out, err := exec.Command("go", "build", "-o", program, "../../examples/cart").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	for _, release := range released.Since("0.8.0") {
		t.Run(release, func(t *testing.T) {
			dir := filepath.Join(released.Extract(t, release, "cart"), "cart")
			recorded, err := os.ReadFile(filepath.Join(dir, "ann.txt"))
			check(t, err)
			addr := freeport.For(t)
			var log bytes.Buffer
			cart := exec.CommandContext(t.Context(), program, "-listen", "127.0.0.1:17691", "-http", addr, "-data", "node", "-store", "store")
			cart.Dir = dir
			cart.Stderr = &log
			check(t, cart.Start())
			t.Cleanup(func() {
				_ = cart.Wait() // the test's context has killed it
				t.Log(&log)
			})

			awaitBody(t, http.MethodGet, "http://"+addr+"/ann")
			awaitBody(t, http.MethodPost, "http://"+addr+"/ann/plums")
			if got := awaitBody(t, http.MethodGet, "http://"+addr+"/ann"); len(recorded) == 0 || got != string(recorded)+"plums\n" {
				t.Errorf("the cart has %q, and the release had %q", got, recorded)
			}
			if _, err := os.Stat(filepath.Join(dir, "node", "node-r1")); err == nil {
				t.Error("the cart has created a second node")
			}
		})
	}
}

// awaitBody repeats a request until it succeeds, for up to a minute.
func awaitBody(t *testing.T, method, url string) string {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), method, url, nil)
	check(t, err)
	for range 600 {
		time.Sleep(100 * time.Millisecond)
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			continue
		}
		body, err := io.ReadAll(response.Body)
		response.Body.Close()
		if err == nil && response.StatusCode == http.StatusOK {
			return string(body)
		}
	}
	t.Fatalf("%s %s did not succeed", method, url)
	return ""
}
