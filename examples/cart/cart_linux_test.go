package main

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"example.com/tenure/internal/longtest"
)

// The guide's first run finds the bug, and passes without it.
func TestFirstRunOfTheGuide(t *testing.T) {
	longtest.Require(t)
	guide, err := os.ReadFile("../../docs/guides/fault-testing.md")
	if err != nil {
		t.Fatal(err)
	}
	bin := t.TempDir()
	if out, err := exec.Command("go", "build", "-o", bin, ".", "../../cmd/...").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	faulty := string(regexp.MustCompile(`jepsen-lite run (.*\\\n)+.* -stale-reads`).Find(guide))
	for command, want := range map[string]string{faulty: "after:  partition of", strings.TrimSuffix(faulty, "-stale-reads"): "verdict: valid"} {
		t.Run(want, func(t *testing.T) {
			t.Parallel()
			cmd := exec.Command("sh", "-c", command)
			cmd.Dir = t.TempDir()
			cmd.Env = append(os.Environ(), "PATH="+bin+":"+os.Getenv("PATH"))
			out, err := cmd.CombinedOutput()
			if !strings.Contains(string(out), want) {
				t.Errorf("%s: %v\n%s", command, err, out)
			}
		})
	}
}
