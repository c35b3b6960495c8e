//go:build linux || darwin

package tenure_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"runtime"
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
	page := read(t, "docs/guides/app.md")
	for _, port := range []string{"7501", "7502", "7503", "7504", "8001", "8002", "8003", "8004"} {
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

	// The last command is the chaos test, which is inconclusive on a machine that is too busy.
	script := strings.TrimSpace(strings.Join(blocks["sh"], "")) + " || [ $? -eq 2 ]"
	rest := runScript(t, script, "TENURE="+clone)
	for _, want := range append(blocks["text"], "verdict") {
		var found bool
		if _, rest, found = strings.Cut(rest, want); !found {
			t.Fatalf("the output lacks %q", want)
		}
	}
}

// TestReadmeStartsAFleet pastes the README's sh block into a shell at once. The block has
// fixed ports, so it runs on a loopback address of its own.
func TestReadmeStartsAFleet(t *testing.T) {
	longtest.Require(t)
	if _, err := exec.LookPath("curl"); err != nil || runtime.GOOS != "linux" {
		t.Skip("needs curl, and the loopback addresses of Linux")
	}
	clone, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	script := regexp.MustCompile("(?s)```sh\n(.*?)```").FindStringSubmatch(read(t, "README.md"))[1]
	script = strings.ReplaceAll(script, "127.0.0.1", fmt.Sprintf("127.77.%d.%d", os.Getpid()/250%250, os.Getpid()%250+1))
	script = strings.Replace(script, "go install", `go install -C "$TENURE"`, 1)
	const ownGOPATH = "export GOMODCACHE=$(go env GOMODCACHE) GOPATH=$PWD/go GOBIN=\n"
	output := runScript(t, ownGOPATH+script+"kill $(jobs -p)\nwait", "TENURE="+clone)
	if !strings.Contains(output, "added\n") || !strings.Contains(output, "3 of 3 held") || strings.Contains(output, "PROBLEM") {
		t.Error("want an added item, and a status with three seats and without a problem")
	}
}

// runScript runs a Bash script in an empty directory, and returns its output.
func runScript(t *testing.T, script string, env ...string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 8*time.Minute)
	defer cancel()
	shell := exec.CommandContext(ctx, "bash", "-exc", script)
	shell.Dir = t.TempDir()
	shell.Env = append(shell.Environ(), env...)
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
	return string(output)
}
