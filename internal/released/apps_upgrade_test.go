//go:build upgrade

package released_test

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/internal/freeport"
)

const appTenants = 9

// An appFleet is three replicas of the reminders example on one file store.
type appFleet struct {
	*processes
	public []string // HTTP addresses
	texts  []string // the reminders that every tenant has acknowledged
}

func (f *appFleet) start(i int, release string) {
	log, err := os.OpenFile(f.logPath(i), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	check(f.t, err)
	defer log.Close()
	cmd := exec.Command(filepath.Join(*binaries, release, "reminders"), "--id", fmt.Sprint("r", i+1), "--http", f.public[i],
		"--data", f.dir, "--peers", fmt.Sprintf("r1=%s,r2=%s,r3=%s", f.addrs[0], f.addrs[1], f.addrs[2]))
	cmd.Stderr = log
	check(f.t, cmd.Start())
	f.running[i] = cmd
	f.t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
}

// request repeats a request until it succeeds, as the example allows, and returns the response's body.
func (f *appFleet) request(replica int, method, path string) (body []byte) {
	f.t.Helper()
	client := http.Client{Timeout: 30 * time.Second}
	eventually(f.t, func() error {
		request, err := http.NewRequest(method, "http://"+f.public[replica%3]+path, nil)
		check(f.t, err)
		response, err := client.Do(request)
		if err != nil {
			return err
		}
		defer response.Body.Close()
		body, err = io.ReadAll(response.Body)
		if err == nil && response.StatusCode >= 300 {
			return fmt.Errorf("%s %s: %s: %s", method, path, response.Status, body)
		}
		return err
	})
	return body
}

// add gives every tenant reminders that fall due during the next restarts.
func (f *appFleet) add(count int) {
	for range count {
		text := fmt.Sprintf("text-%04d", len(f.texts))
		for tenant := range appTenants {
			f.request(tenant+len(f.texts), "PUT", fmt.Sprintf("/t%d/%s?in=3s", tenant, text))
		}
		f.texts = append(f.texts, text)
	}
}

// awaitSent waits until a tenant has sent exactly the given reminders.
func (f *appFleet) awaitSent(tenant int, want []string) {
	f.t.Helper()
	eventually(f.t, func() error {
		var got []string
		check(f.t, json.Unmarshal(f.request(tenant, "GET", fmt.Sprintf("/t%d?sent", tenant)), &got))
		slices.Sort(got)
		if !slices.Equal(got, want) {
			return fmt.Errorf("t%d has sent %q, want %q", tenant, got, want)
		}
		return nil
	})
}

// Tenants move between the two releases during an upgrade, a rollback and a second upgrade.
// Each release runs the jobs of the other, and continues and restores its history.
func TestMixedApps(t *testing.T) {
	f := &appFleet{processes: newProcesses(t), public: []string{freeport.For(t), freeport.For(t), freeport.For(t)}}
	t.Setenv("TENURE_ADDR", strings.Join(f.addrs, ","))
	t.Setenv("TENURE_STORE", filepath.Join(f.dir, "store"))
	for i := range f.addrs {
		f.start(i, latest)
	}
	for tenant := range appTenants {
		f.request(tenant, "PUT", fmt.Sprint("/t", tenant))
	}
	for _, release := range []string{current, latest, current} {
		for i := range f.addrs {
			f.add(30) // so that each round has checkpoints, which archive the history
			f.stop(i, os.Interrupt)
			f.start(i, release)
			f.request(i, "GET", "/t0")
		}
		for tenant := range appTenants {
			f.awaitSent(tenant, f.texts)
		}
		f.restoreAndUndo(release)
		succeeds(t, release, "data", "verify")
	}
}

// restoreAndUndo returns the first tenant to its first commit and back, with a release's command.
func (f *appFleet) restoreAndUndo(release string) {
	history := strings.Split(strings.TrimSpace(succeeds(f.t, release, "data", "show", "t0", "--history", "-o", "json")), "\n")
	var newest, early durable.Point
	check(f.t, json.Unmarshal([]byte(history[0]), &newest))
	check(f.t, json.Unmarshal([]byte(history[len(history)-2]), &early))
	succeeds(f.t, release, "data", "restore", "t0", "--at", early.Bookmark)
	f.awaitSent(0, nil)
	succeeds(f.t, release, "data", "restore", "t0", "--at", newest.Bookmark)
	f.awaitSent(0, f.texts)
}
