//go:build manifest

package deploy

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestServiceManifest runs examples/notes with the arguments of service.yaml, on a shared
// directory. It scales out, replaces a voter and a client with new addresses, empties a
// voter's volume, and scales in. .ci/checks/kubernetes runs it.
func TestServiceManifest(t *testing.T) {
	p, err := newPods(t, "notes", "service.yaml")
	if err != nil {
		t.Fatal(err)
	}
	p.command, p.node, p.probe = []string{filepath.Join(p.dir, "notes")}, "127.0.0.1:7501", "http://%s:9001/readyz"
	p.run("go", "build", "-o", p.command[0], "../examples/notes")
	t.Setenv("TENURE_STORE", filepath.Join(p.dir, "store"))

	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	request := func(pod int, method, path, body string) string {
		t.Helper()
		req, _ := http.NewRequest(method, "http://"+p.addrs[p.name(pod)]+":8001/notes/"+path, strings.NewReader(body))
		response, err := client.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		text, _ := io.ReadAll(response.Body)
		if response.StatusCode != http.StatusOK {
			t.Fatalf("%s %s through %s: %s %s", method, path, p.name(pod), response.Status, text)
		}
		return string(text)
	}
	round := 0
	check := func(pods ...int) {
		t.Helper()
		p.ready(pods...)
		round++
		for i := range 20 {
			request(pods[i%len(pods)], "PUT", fmt.Sprintf("t%d/%d", i, round), "note")
			if notes := request(pods[(i+1)%len(pods)], "GET", fmt.Sprint("t", i), ""); strings.Count(notes, "note") != round {
				t.Fatalf("t%d has %s after %d rounds", i, notes, round)
			}
		}
	}

	for i := range 3 {
		p.start(i)
	}
	p.init()
	check(0, 1, 2)
	p.start(3)
	p.start(4)
	check(0, 1, 2, 3, 4)
	for _, i := range []int{1, 4, 2} {
		p.stop(i)
		if i == 2 {
			if err := os.RemoveAll(filepath.Join(p.dir, p.name(i))); err != nil {
				t.Fatal(err)
			}
		}
		p.start(i)
		check(0, 1, 2, 3, 4)
	}
	p.stop(4)
	p.stop(3)
	p.stop(0) // three voters tolerate this, and five would not
	check(1, 2)
}
