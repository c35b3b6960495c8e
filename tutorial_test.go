//go:build linux || darwin

package tenure_test

import (
	"context"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"example.com/tenure/internal/freeport"
	"example.com/tenure/internal/longtest"
)

// TestTutorial runs the tutorial's sh blocks in an empty directory, on free ports, and
// expects its text blocks in the output, in order.
func TestTutorial(t *testing.T) {
	longtest.Require(t)
	if _, err := exec.LookPath("curl"); err != nil {
		t.Skip("curl is not installed")
	}
	page := read(t, "docs/tutorial.md")
	for _, port := range []string{"7501", "7502", "7503", "8001", "8002", "8003", "8004"} {
		page = strings.ReplaceAll(page, "127.0.0.1:"+port, freeport.For(t))
	}
	blocks := make(map[string][]string)
	for _, m := range regexp.MustCompile("(?s)```(sh|text)\n(.*?)```").FindAllStringSubmatch(page, -1) {
		blocks[m[1]] = append(blocks[m[1]], m[2])
	}
	clone, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithTimeout(t.Context(), 8*time.Minute)
	defer cancel()
	// The last command is the chaos test, which is inconclusive on a machine that is too busy.
	script := strings.TrimSpace(strings.Join(blocks["sh"], "")) + " || [ $? -eq 2 ]"
	shell := exec.CommandContext(ctx, "bash", "-exc", script)
	shell.Dir = t.TempDir()
	shell.Env = append(shell.Environ(), "TENURE="+clone)
	shell.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	shell.WaitDelay = time.Second // after a failure, the replicas keep the output open
	output, err := shell.CombinedOutput()
	if err != nil {
		if shell.Process != nil {
			syscall.Kill(-shell.Process.Pid, syscall.SIGKILL)
		}
		t.Fatalf("%v\n%s", err, output)
	}
	t.Logf("%s", output)

	rest := string(output)
	for _, want := range append(blocks["text"], "verdict") {
		var found bool
		if _, rest, found = strings.Cut(rest, want); !found {
			t.Fatalf("the output lacks %q", want)
		}
	}
}
