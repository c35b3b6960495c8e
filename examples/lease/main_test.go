//go:build unix

package main

import (
	"bufio"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"example.com/tenure/internal/freeport"
)

func TestMain(m *testing.M) {
	if os.Getenv("LEASE_REPLICA") != "" {
		main()
		return
	}
	os.Exit(m.Run())
}

func TestThreeReplicasTakeTurns(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	dir := t.TempDir()
	addrs := strings.Join([]string{freeport.For(t), freeport.For(t), freeport.For(t)}, ",")
	replicas := make(map[*exec.Cmd]*bufio.Reader)
	for _, id := range []string{"r1", "r2", "r3"} {
		cmd := exec.CommandContext(ctx, os.Args[0], "-id", id, "-peers", addrs)
		cmd.Dir = dir
		cmd.Env = append(os.Environ(), "LEASE_REPLICA=1")
		cmd.Stderr = t.Output()
		out, err := cmd.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		replicas[cmd] = bufio.NewReader(out)
	}
	for cmd, out := range replicas {
		if line, err := out.ReadString('\n'); !strings.Contains(line, "wrote the report") {
			t.Errorf("%v printed %q: %v", cmd.Args, line, err)
		}
	}
	for cmd := range replicas {
		_ = cmd.Process.Signal(syscall.SIGTERM)
	}
	for cmd := range replicas {
		if err := cmd.Wait(); err != nil {
			t.Errorf("%v: %v", cmd.Args, err)
		}
	}
}

func TestLateWriteIsRefused(t *testing.T) {
	path := filepath.Join(t.TempDir(), "report")
	if err := write(path, 8, "r2"); err != nil {
		t.Fatal(err)
	}
	if err := write(path, 7, "r1"); err == nil {
		t.Error("the write with the older token succeeded")
	}
	if text, err := os.ReadFile(path); string(text) != "8 r2\n" {
		t.Errorf("the report is %q: %v", text, err)
	}
}
