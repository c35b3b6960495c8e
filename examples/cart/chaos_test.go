//go:build chaos

package main

import (
	"os/exec"
	"path/filepath"
	"testing"
)

func TestChaos(t *testing.T) {
	program := filepath.Join(t.TempDir(), "cart")
	if out, err := exec.Command("go", "build", "-o", program, ".").CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, out)
	}
	run := exec.Command("jepsen-lite", "run", "--tenure",
		"--write", "http://{addr}/{key}/{value}", "--read", "http://{addr}/{key}", "--", program)
	if out, err := run.CombinedOutput(); err != nil {
		t.Fatalf("jepsen-lite: %v\n%s", err, out)
	}
}
