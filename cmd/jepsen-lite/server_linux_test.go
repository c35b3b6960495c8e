package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"example.com/tenure/internal/procs"
	jepsenlite "example.com/tenure/jepsen-lite"
	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
)

// uniqueJobs is a worker that is valid with onceFlags. It stays connected to its first server process.
const uniqueJobs = `exec bash -c 'exec 3<>/dev/tcp/127.0.0.1/{relay_port:db}; while :; do echo "job $$-$((n += 1))"; sleep 0.05; done'`

func onceFlags(more ...string) []string {
	return append([]string{"--work", `job (\S+)`, "--once", "--replicas", "1"}, more...)
}

// serverProcesses returns the processes of [testServer] that a run has started.
func serverProcesses(dir string) (pids procs.IDs) {
	log, _ := os.ReadFile(filepath.Join(dir, "log", "db.log"))
	for _, match := range regexp.MustCompile(`pid (\d+)\n`).FindAllStringSubmatch(string(log), -1) {
		pid, _ := strconv.Atoi(match[1])
		pids = append(pids, pid)
	}
	return pids
}

func TestServerRestartsOnItsDataAndIsFreshInAReplay(t *testing.T) {
	t.Parallel()
	code, out, dir := runWorker(t, uniqueJobs, onceFlags("--faults", "server-restart", "--server", "db=printf x >>{dir}/starts; test-server {addr}")...)
	if code != exitValid || !strings.Contains(out, "will take about 15s") || !strings.Contains(out, "s  scenario 2 of 4: server-restart\n") {
		t.Fatalf("exit code %d:\n%s", code, out)
	}
	again := filepath.Join(t.TempDir(), "it's $(a) replay")
	if out, err := exec.Command("jepsen-lite", "replay", dir, "--out", again).CombinedOutput(); err != nil {
		t.Fatalf("%v:\n%s", err, out)
	}
	for _, dir := range []string{dir, again} {
		starts, _ := os.ReadFile(filepath.Join(dir, "server-data", "db", "starts"))
		if pids := serverProcesses(dir); len(starts) != 5 || len(pids) != 5 || len(pids.Running()) > 0 {
			t.Errorf("%s: %d starts with the processes %v, of which %v still run", dir, len(starts), pids, pids.Running())
		}
	}
}

func TestServerFailures(t *testing.T) {
	t.Parallel()
	const once = "--server=db=echo last words; mkdir {dir}/used && test-server {addr}"
	for says, c := range map[string]struct {
		code  int
		flags []string
	}{
		"did not start: it exited (exit status 3)": {exitCrashed, []string{"--server=db=echo last words {port}; exit 3"}},
		"did not listen":              {exitCrashed, []string{"--server=db=echo last words {port}; sleep 600", "--start-timeout=3s"}},
		"or pass --no-server-restart": {exitUnknown, []string{once, "--faults=server-restart"}},
		"failed during the run":       {exitCrashed, []string{once, `--init=kill $(sed -n 's/^pid //p' {shared}/../log/db.log)`}},
	} {
		t.Run(says, func(t *testing.T) {
			t.Parallel()
			code, out, _ := runWorker(t, "while sleep 0.05; do echo job $((n += 1)); done", onceFlags(c.flags...)...)
			if out := strings.Join(strings.Fields(out), " "); code != c.code || !strings.Contains(out, says) || !strings.Contains(out, "| last words") {
				t.Errorf("exit code %d:\n%s", code, out)
			}
		})
	}
}

// The server leaves its shell and its session. After a kill of the run, it also ignores SIGTERM.
func TestNoServerOutlivesItsRun(t *testing.T) {
	t.Parallel()
	await := func(what string, met func() bool) {
		for end := time.Now().Add(time.Minute); !met(); time.Sleep(10 * time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("timed out waiting for %s", what)
			}
		}
	}
	for signal, server := range map[syscall.Signal]string{syscall.SIGINT: "db=setsid test-server {addr} &", syscall.SIGKILL: "db=setsid test-server {addr} stubborn &"} {
		dir := t.TempDir()
		run := exec.CommandContext(t.Context(), "jepsen-lite", "run", "--out", dir, "--work", "job", "--server", server, "--", "sleep", "600")
		run.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
		if err := run.Start(); err != nil {
			t.Fatal(err)
		}
		await("the server's start", func() bool { return len(serverProcesses(dir).Running()) == 1 })
		if err := syscall.Kill(-run.Process.Pid, signal); err != nil {
			t.Fatal(err)
		}
		_ = run.Wait() // it reports the signal
		await("the server's exit after "+signal.String(), func() bool { return len(serverProcesses(dir).Running()) == 0 })
	}
}

func TestParallelRunsWarnOnlyOfASharedServer(t *testing.T) {
	for flags, want := range map[string]int{"--jobs=2 --relay=db=127.0.0.1:1": 1, "--relay=db=127.0.0.1:1": 0, "--jobs=2 --server=a={port} --server=b={port}": 0} {
		s, err := parseService(strings.Fields("--work=a --runs=2 " + flags + " -- worker {cluster}"))
		if err != nil {
			t.Fatal(err)
		}
		if len(s.warnings) != want {
			t.Errorf("%s: got the warnings %q, want %d", flags, s.warnings, want)
		}
	}
}

func TestWrongPatternShowsTheWorkersLines(t *testing.T) {
	t.Parallel()
	code, out, dir := runWorker(t, "echo sent a batch; sleep 600", "--work", "Sent", "--start-timeout", "3s")
	notes, _ := os.ReadFile(filepath.Join(dir, jepsenlite.HistoryFile))
	if code != exitUnknown || !strings.Contains(out, "| sent a batch") || strings.Contains(string(notes), `"`+history.Untested+`"`) {
		t.Errorf("exit code %d:\n%s%s", code, out, notes)
	}
}

func TestStandbysPauseInTurnAndAPartitionCutsBothWays(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "plan.json")
	p := plan.Plan{
		Version: 2, Arena: plan.Fleet, Replicas: 3, Keys: 1, Names: []string{"work"}, Aimed: []string{plan.Overlap, plan.LateRenewal},
		TTL: plan.Duration(300 * time.Millisecond), Safety: plan.Duration(time.Second), Available: plan.Duration(time.Minute),
	}
	if err := p.WriteFile(path); err != nil {
		t.Fatal(err)
	}
	code, out, dir := runWorker(t, uniqueJobs, onceFlags("--replicas=3", "--plan", path, "--server", "db=test-server {addr}")...)
	h, err := history.ReadFile(filepath.Join(dir, jepsenlite.HistoryFile))
	if err != nil || code != exitValid {
		t.Fatalf("exit code %d, %v:\n%s", code, err, out)
	}
	var pauses []history.Span
	var cut []string
	for _, s := range h.Faults {
		if s.Event.Msg == plan.Overlap && s.Event.F == plan.PauseHolder {
			pauses = append(pauses, s)
		} else if s.Event.F == plan.Partition {
			cut = append(cut, s.Event.Targets...)
		}
	}
	if len(pauses) != 3 || pauses[0].To > pauses[1].From || slices.Equal(pauses[0].Event.Targets, pauses[1].Event.Targets) {
		t.Errorf("want two standbys in turn and then the owner, got %+v", pauses)
	}
	victim, _, _ := plan.Ends(cut[0])
	if !slices.Contains(cut, plan.Link(victim, "db")) || !slices.Contains(cut, plan.Link("db", victim)) {
		t.Errorf("the partition cut only %q", cut)
	}
}

func TestParallelRunsWithoutRestartsStartOneServerEach(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	args := slices.Concat([]string{"run", "--out", dir}, onceFlags("--runs=2", "--jobs=2", "--keep", "--seed=1", "--ttl=300ms", "--duration=1s"),
		[]string{"--no-server-restart", "--server", "db=test-server {addr}", "--", "sh", "-c", uniqueJobs})
	out, err := exec.Command("jepsen-lite", args...).CombinedOutput()
	first, second := serverProcesses(filepath.Join(dir, "seed-1")), serverProcesses(filepath.Join(dir, "seed-2"))
	if err != nil || len(first) != 1 || len(second) != 1 || strings.Count(string(out), "each run will take about") != 1 {
		t.Errorf("error %v, and the servers' processes were %v and %v:\n%s", err, first, second, out)
	}
}
