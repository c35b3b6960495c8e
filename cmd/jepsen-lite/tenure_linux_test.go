package main

import (
	"context"
	"flag"
	"io"
	"log"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/internal/longtest"
	"example.com/tenure/internal/rerun"
	jepsenlite "example.com/tenure/jepsen-lite"
	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
	tenureservice "example.com/tenure/service"
)

func init() { programs["test-service"] = testService }

// testService acknowledges every request on the owner of its key, and sets no header.
func testService() {
	noStore := flag.Bool("no-store", false, "")
	options := tenureservice.Parse()
	options.NoStore = *noStore
	ctx := tenureservice.SignalContext()
	r, err := tenureservice.Start(ctx, "test", options)
	if err != nil {
		log.Fatal(err)
	}
	keys, err := tenureservice.Join(ctx, r, fleet.Config[int]{
		Tenants: fleet.OnDemand(fleet.Demand{}),
		Open:    func(context.Context, string, *holder.Lease) (int, error) { return 0, nil },
	})
	if err != nil {
		log.Fatal(err)
	}
	mux := http.NewServeMux()
	mux.Handle("/{key}", keys.Handle(fleet.PathValue("key"), func(http.ResponseWriter, *http.Request, int) error { return nil }))
	log.Print(r.Serve(ctx, mux))
}

// runWrites makes a short run in an environment whose variables would break a replica that inherits them.
func runWrites(t *testing.T, args ...string) (code int, output, dir string) {
	dir = t.TempDir()
	cmd := exec.Command("jepsen-lite", append([]string{"run", "--out", dir, "--faults=reset", "--duration=1s", "--write=http://{addr}/{key}"}, args...)...)
	if slices.Contains(args, "--tenure") {
		cmd.Env = append(os.Environ(), "TENURE_CLUSTER=real", "TENURE_STORE=real://store", "TENURE_TLS_CERT=real.crt")
	}
	out, _ := cmd.CombinedOutput()
	return cmd.ProcessState.ExitCode(), string(out), dir
}

func TestServiceOnTenureReportsEpochsAndOwners(t *testing.T) {
	t.Parallel()
	for name, args := range map[string]string{
		"with a store":     "--tenure --start-timeout=1m -- test-service",
		"without a store":  "--tenure --start-timeout=1m -- test-service -no-store",
		"with AutoRecover": "--tenure --start-timeout=1m -- test-service -auto-recover",
		"without --tenure": "-- test-service -id node-{name} -http {addr} -cluster {cluster} -data {dir} -ttl {ttl} -no-store",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			code, out, dir := runWrites(t, strings.Fields(args)...)
			h, err := history.ReadFile(filepath.Join(dir, jepsenlite.HistoryFile))
			if err != nil || code != exitValid && code != exitUnknown || !h.Terms.Tell(history.TellsEpochs) {
				t.Fatalf("exit code %d, %v:\n%s", code, err, out)
			}
			for _, e := range h.Events {
				if e.Kind == history.OK && (e.Epoch == 0 || !slices.Contains([]string{"r1", "r2", "r3"}, e.Owner)) {
					t.Fatalf("a response has the epoch %d and the owner %q", e.Epoch, e.Owner)
				}
			}
		})
	}
}

func TestFailedStartShowsItsCauseOnce(t *testing.T) {
	t.Parallel()
	for args, cause := range map[string]string{
		"test-service -nothing": "flag provided but not defined: -nothing",
		"test-service -ttl 10s": "give jepsen-lite the same --ttl",
		"false":                 "omit --tenure",
	} {
		code, out, _ := runWrites(t, strings.Fields("--tenure --start-timeout=1m -- "+args)...)
		if code != exitCrashed || strings.Count(out, cause) != 1 {
			t.Errorf("%s: want %q once, got exit code %d:\n%s", args, cause, code, out)
		}
	}
}

func TestProgramThatIgnoresTheSettings(t *testing.T) {
	longtest.Require(t)
	t.Parallel()
	code, out, _ := runWrites(t, "--tenure", "--", "sh", "-c", "echo {name} serves elsewhere; sleep 600")
	if code != exitUsage || strings.Count(out, "service.Parse") != 1 || strings.Count(out, "serves elsewhere") != 1 {
		t.Errorf("exit code %d:\n%s", code, out)
	}
}

func TestOnlyTenureHidesTheVariablesFromCommands(t *testing.T) {
	t.Setenv("TENURE_ADDR", "real")
	for flags, inherits := range map[string]bool{"--tenure --upgrade=new": false, "--tenure=false --upgrade=new{addr}": true} {
		s, err := parseService(strings.Fields(flags + " --write=http://{addr}/{key} -- old"))
		if err != nil {
			t.Fatal(err)
		}
		for _, cmd := range []*exec.Cmd{s.startCommand(jepsenlite.Replica{}), s.startCommand(jepsenlite.Replica{Upgraded: true}), s.shell(t.Context(), "init", jepsenlite.Replica{})} {
			if got := slices.Contains(cmd.Environ(), "TENURE_ADDR=real"); got != inherits {
				t.Errorf("%s: %q inherits the variable: %t", flags, cmd.Args, got)
			}
		}
	}
}

// Otherwise the replay would start the program alone, with the user's own environment.
func TestReplayReplacesAStartCommandWithoutPlaceholders(t *testing.T) {
	const flags = "jepsen-lite run --tenure=true --work=a -- "
	dir := t.TempDir()
	if err := rerun.Save(dir, strings.Fields(flags+"old")...); err != nil {
		t.Fatal(err)
	}
	for command, want := range map[string]string{"": "old", "new -fixed": "new -fixed"} {
		r, err := replayerOf(&plan.Plan{Arena: plan.Fleet}, dir, strings.Fields(command), environment{stderr: io.Discard})
		if got := strings.Join(r.command.Args, " "); err != nil || got != flags+want {
			t.Errorf("with %q: got %q, %v", command, got, err)
		}
	}
}

func TestInitCommandDoesNotReplaceTheCreationOfTheCluster(t *testing.T) {
	t.Parallel()
	const failsOnce = "printf x >>{shared}/../tries; grep -q xx {shared}/../tries"
	code, out, dir := runWrites(t, "--tenure", "--start-timeout=1m", "--init", failsOnce, "--", "test-service")
	tries, _ := os.ReadFile(filepath.Join(dir, "tries"))
	if code != exitValid && code != exitUnknown || len(tries) != 2 {
		t.Errorf("exit code %d after %d tries:\n%s", code, len(tries), out)
	}
}

func TestEpochThatAHandlerAddsTakesPrecedence(t *testing.T) {
	s, err := parseService(strings.Fields("--write=http://{addr}/{key} -- shop"))
	if err != nil {
		t.Fatal(err)
	}
	found, err := s.interpret(s.write, http.Header{"Tenure-Epoch": {"900", "7"}, "Jepsen-Lite-Owner": {"r2"}}, nil)
	if err != nil || found.Ack != (jepsenlite.Ack{Epoch: 7, Owner: "r2"}) {
		t.Errorf("got %+v, %v", found.Ack, err)
	}
}
