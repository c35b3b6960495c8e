package embedded

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"example.com/tenure"
)

var (
	launcher *Launcher[setup] // from TestMain
	lateFlag bool             // a variable that only the parent sets
)

func launchedConfig(s setup) (Config, error) {
	cfg := configOf(s.Peers, s.Index, s.Dir, s.TTL)
	cfg.Node.Proxied = lateFlag
	return cfg, nil
}

func TestLauncherGivesEachChildItsSettings(t *testing.T) {
	t.Parallel()
	all := setups(t, 3, setup{TTL: longTTL, Leave: strings.Repeat("more than a pipe holds", 10_000)})
	var replicas []*Replica
	for _, s := range all {
		r, err := launcher.Open(within(t), s)
		if err != nil {
			t.Fatal(err)
		}
		defer r.node.(*remote).cmd.Process.Kill()
		replicas = append(replicas, r)
		if files, _ := os.ReadDir(s.Dir); len(files) == 0 {
			t.Errorf("the node does not use %s", s.Dir)
		}
	}
	_, unlock, err := replicas[0].Locks().Lock(within(t), "k")
	if err != nil {
		t.Fatal(err)
	}
	unlock()
	awaitVoters(t, all[0])
	closed := make(chan error)
	for _, r := range replicas {
		go func() { closed <- r.Close() }()
	}
	if err := errors.Join(<-closed, <-closed, <-closed); err != nil {
		t.Error(err)
	}
}

func TestLauncherRefusesAConfigThatDiffersInTheChild(t *testing.T) {
	lateFlag = true
	defer func() { lateFlag = false }()
	dir := filepath.Join(t.TempDir(), "node")
	_, err := launcher.Open(within(t), setup{Peers: freePeers(t, 1), Dir: dir})
	if !errors.Is(err, tenure.ErrInvalid) || !strings.Contains(err.Error(), "Config.Node.Proxied") {
		t.Errorf("Open returned %v", err)
	}
	if _, err := os.Stat(dir); err == nil {
		t.Error("the child created the directory")
	}
}

func TestLauncherRefusesSettingsThatJSONLoses(t *testing.T) {
	type settings struct {
		Seeds []string `json:",omitempty"`
		dir   string
	}
	lossy := MainWith(func(s settings) (Config, error) { return configOf(freePeers(t, 1), 0, s.dir, 0), nil })
	_, err := lossy.Open(within(t), settings{[]string{}, t.TempDir()})
	if !errors.Is(err, tenure.ErrInvalid) || !strings.Contains(err.Error(), "settings.dir") {
		t.Errorf("Open returned %v", err)
	}
}

func TestMainInsideATestStartsNoChild(t *testing.T) {
	t.Parallel()
	calls := 0
	child := Main(func() (Config, error) {
		calls++
		return configOf(freePeers(t, 1), 0, t.TempDir(), 0), nil
	})
	r, err := child.Open(within(t))
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	if _, started := r.node.(*remote); started || calls != 1 {
		t.Errorf("a child started: %t; config ran %d times", started, calls)
	}
}

func TestMetricsAndPageOfAChild(t *testing.T) {
	t.Parallel()
	r, err := launcher.Open(within(t), setup{Peers: freePeers(t, 1), Dir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	shows := func(status int, series string) bool {
		var text strings.Builder
		err := r.WriteMetrics(&text)
		page := httptest.NewRecorder()
		r.StatusPage().ServeHTTP(page, httptest.NewRequest("GET", "/", nil))
		return err == nil && page.Code == status && strings.Contains(text.String(), series) && strings.Contains(text.String(), "\ntenure_holder_fenced_total ")
	}
	eventually(t, "the child is shown as ready", func() bool { return shows(http.StatusOK, "\ntenure_ready 1\n") })
	r.node.(*remote).cmd.Process.Kill()
	eventually(t, "the child is shown as dead", func() bool { return shows(http.StatusServiceUnavailable, "\ntenure_ready 0\n") })
}
