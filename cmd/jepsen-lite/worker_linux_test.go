package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"example.com/tenure/jepsen-lite/report"
)

// The worker has no lock. Its line must stay text in a terminal and on the page.
func TestWorkersLinesAreQuoted(t *testing.T) {
	t.Parallel()
	const script = `while :; do printf 'sent <b>\033[2J job %s\n' "$((n += 1))"; sleep 0.1; done`
	dir := t.TempDir()
	var stdout, stderr strings.Builder
	args := []string{"run", "--out", dir, "--work", `job (\d+)`, "--once", "--replicas", "2", "--ttl", "500ms", "--duration", "1s", "--faults", "reset", "--", "sh", "-c", script}
	code := dispatch(args, environment{&stdout, &stderr, nil})
	if text := stdout.String(); code != exitViolation || !strings.Contains(text, "job 1 ran twice") || !strings.Contains(text, `s | sent <b>\x1b[2J job 1`) || strings.Contains(text, "\x1b") {
		t.Errorf("exit code %d:\n%s%s", code, &stdout, &stderr)
	}
	page, _ := os.ReadFile(filepath.Join(dir, report.HTMLFile))
	if !strings.Contains(string(page), "sent &lt;b&gt;") || strings.Contains(string(page), "sent <b>") {
		t.Error("the timeline must have the line as text")
	}
}

func runWorker(t *testing.T, script string, flags ...string) (code int, output, dir string) {
	dir = t.TempDir()
	var out strings.Builder
	args := slices.Concat([]string{"run", "--out", dir, "--ttl", "300ms", "--duration", "1s"}, flags, []string{"--", "sh", "-c", script})
	return dispatch(args, environment{&out, &out, nil}), out.String(), dir
}

func TestJobsWithoutALockOverlap(t *testing.T) {
	t.Parallel()
	const script = `while :; do echo "job {name}-$((n += 1))"; sleep 1; echo "job {name}-$n done"; done`
	code, out, _ := runWorker(t, script, "--work", `job (\S+)`, "--done", `job (\S+) done`, "--once", "--faults", "reset")
	if code != exitViolation || !strings.Contains(out, "ran at the same time") || strings.Contains(out, "ran twice") {
		t.Errorf("exit code %d:\n%s", code, out)
	}
}

func TestFaultCommand(t *testing.T) {
	t.Parallel()
	const script = `while :; do echo "job $((n += 1))"; sleep 0.02; done`
	for command, c := range map[string]struct {
		code, runs int
		says       string
	}{
		"true":                        {exitValid, 3, "3 command"},
		"echo no such server; exit 3": {exitUnknown, 1, "the fault command failed: exit status 3"},
		"sleep 600":                   {exitUnknown, 1, "it still ran after 5s"},
	} {
		t.Run(command, func(t *testing.T) {
			t.Parallel()
			code, out, dir := runWorker(t, script, "--work", `job (\d+)`, "--once", "--replicas", "1", "--faults", "command", "--start-timeout", "5s", "--fault-command", "echo at {name}; "+command)
			log, _ := os.ReadFile(filepath.Join(dir, "log", "fault-command.log"))
			saved, _ := os.ReadFile(filepath.Join(dir, "command.json"))
			if code != c.code || !strings.Contains(out, c.says) || strings.Count(string(log), "at r1") != c.runs || !strings.Contains(string(saved), command) {
				t.Errorf("exit code %d, the command's log %q, and the saved command %s:\n%s", code, log, saved, out)
			}
		})
	}
}

func TestWrongFlagsOfAWorker(t *testing.T) {
	for flags, want := range map[string]string{
		"--done=(a)":                               "--done needs --work",
		"--work=a --done=(b)":                      "a group for the job's ID",
		"--work=(a) --done=b":                      "one group for the job's ID",
		"--work=":                                  "matches some text of the line",
		"--work=(a) --once=yes":                    "must be true or false",
		"--work=a --faults=power-loss":             "--power-loss",
		"--work=a --faults=command":                "used with --fault-command",
		"--work=a --work=(b)(c)":                   "--work is given more than once",
		"--work=(a) --work=(b)(c)":                 `'(?:sent|billed) (\w+)'`,
		"--work=a --server=postgres":               "write --server db=postgres",
		"--work=a --late-grants --relay=a=x:1":     "used with --done",
		"--work=(a) --done=(b) --late-grants":      "a lock server behind",
		"--work=a --server=db":                     "must be NAME=COMMAND",
		"--work=a --server=../db={port}":           "a lowercase name",
		"--work=a --server=r1={port}":              "a lowercase name",
		"--work=a --server=db={port}{shared}":      "unknown placeholder {shared}",
		"--work=a --faults=server-restart":         "used with --server",
		"--work=a --server=a={port} --relay=a=x:1": "a name that --server",
		"--server=a={port} --server=a={addr}":      "already named a",
		"--work=a --fault-command={nam}":           "{nam}",
	} {
		if code, out, _ := runWorker(t, "exit", strings.Fields(flags)...); code != exitUsage || !strings.Contains(out, want) {
			t.Errorf("%s: exit code %d, want %q:\n%s", flags, code, want, out)
		}
	}
}
