package main

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"example.com/tenure/internal/longtest"
)

// The guide's first run finds the bug, and its Go test passes without the bug.
func TestFirstRunOfTheGuide(t *testing.T) {
	longtest.Require(t)
	guide, err := os.ReadFile("../../docs/guides/fault-testing.md")
	if err != nil {
		t.Fatal(err)
	}
	bin := build(t)
	commands := map[string]string{
		"verdict: violation":  string(regexp.MustCompile(`jepsen-lite run .* -stale-reads`).Find(guide)),
		"--- PASS: TestChaos": `JEPSENLITE_DIR=$PWD go test -C "$CART" -count 1 -tags chaos -run '^TestChaos$' -v`,
	}
	for want, command := range commands {
		t.Run(want, func(t *testing.T) {
			t.Parallel()
			expect(t, bin, command, want)
		})
	}
}

// The commands in the READMEs of the releases keep finding the bug. That of 0.7.0 has no
// -http-advertise, so its partitions do not stop the replicas from forwarding to each other.
func TestChaosCommandsOfTheReleases(t *testing.T) {
	longtest.Require(t)
	const command = `jepsen-lite run --seed 1 --faults partition --duration 10s --init 'tenure init --addr {addr2}' \
		--ready 'http://{addr}/-/ready' --write 'http://{addr}/{key}/{value}' --read 'http://{addr}/{key}' -- \
		cart -http {addr} -listen {addr2} -advertise {advertise2} -seeds {seeds2} -data {dir} -store {shared} -stale-reads`
	bin := build(t)
	for release, flags := range map[string]string{"0.7.0": "", "0.8.0": " -http-advertise {advertise}"} {
		t.Run(release, func(t *testing.T) {
			t.Parallel()
			expect(t, bin, command+flags, "verdict: violation")
		})
	}
}

// build returns a directory with the cart and the commands.
func build(t *testing.T) string {
	bin := t.TempDir()
	if out, err := exec.Command("go", "build", "-o", bin, ".", "../../cmd/...").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return bin
}

// expect runs a shell command with the programs in bin, and looks for a text in its output.
func expect(t *testing.T, bin, command, want string) {
	source, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("sh", "-c", command)
	cmd.Dir = t.TempDir()
	cmd.Env = append(os.Environ(), "CART="+source, "PATH="+bin+":"+os.Getenv("PATH"))
	out, err := cmd.CombinedOutput()
	if !strings.Contains(string(out), want) {
		t.Errorf("%s: %v\n%s", command, err, out)
	}
}
