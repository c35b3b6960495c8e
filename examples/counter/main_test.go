//go:build unix

package main

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"example.com/tenure/internal/freeport"
)

const envReplica = "COUNTER_TEST_REPLICA" // makes the test binary the program

func TestMain(m *testing.M) {
	if os.Getenv(envReplica) != "" {
		main()
		return
	}
	os.Exit(m.Run())
}

// The first run writes enough for a snapshot, which the second one restores.
func TestCountSurvivesARestart(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a cluster")
	}
	addr, node, dir, count := freeport.For(t), freeport.For(t), t.TempDir(), 0
	for _, requests := range []int{20, 1} {
		cmd := exec.CommandContext(t.Context(), os.Args[0], "--http", addr, "--peers", "r1="+node, "--data", dir)
		cmd.Env, cmd.Stderr = append(os.Environ(), envReplica+"=1"), t.Output()
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		for goal, deadline := count+requests, time.Now().Add(time.Minute); count < goal; {
			response, err := http.Post("http://"+addr+"/count/ann", "", nil)
			if err != nil && time.Now().Before(deadline) { // it does not listen yet
				time.Sleep(20 * time.Millisecond)
				continue
			} else if err != nil {
				t.Fatal(err)
			}
			body, _ := io.ReadAll(response.Body)
			response.Body.Close()
			if count++; string(body) != fmt.Sprintln(count) {
				t.Fatalf("request %d: %s %s", count, response.Status, body)
			}
		}
		if err := cmd.Process.Signal(syscall.SIGTERM); err != nil {
			t.Fatal(err)
		}
		if err := cmd.Wait(); err != nil {
			t.Fatal(err)
		}
	}
}
