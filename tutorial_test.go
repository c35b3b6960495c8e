//go:build linux || darwin

package tenure_test

import (
	"context"
	"fmt"
	"net"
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

// TestReadme follows the README in one shell: it saves a whole program as main.go, and pastes each
// sh block. Any other go block must be part of examples/locktls, which an sh block runs. The blocks
// have fixed ports, so they run on a loopback address of their own. The test of examples/failover
// checks the console block.
func TestReadme(t *testing.T) {
	longtest.Require(t)
	if _, err := exec.LookPath("curl"); err != nil || runtime.GOOS != "linux" {
		t.Skip("needs curl, and the loopback addresses of Linux")
	}
	defaultPort, err := net.Listen("tcp", "127.0.0.1:7400")
	if err != nil {
		longtest.Missed(t, "the first program needs its default address: %v", err)
	}
	defaultPort.Close()
	clone, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}

	tested := plain(read(t, "examples/locktls/main.go") + read(t, "durable/integration/sqlfence/guide_test.go"))
	script := readmeShell
	for _, m := range regexp.MustCompile("(?s)```(\\w*)\n(.*?)```").FindAllStringSubmatch(read(t, "README.md"), -1) {
		switch language, block := m[1], m[2]; language {
		case "go":
			if strings.HasPrefix(block, "package main") {
				script += "cat >main.go <<'END'\n" + block + "END\n"
			} else if !strings.Contains(tested, plain(block)) {
				t.Fatalf("neither examples/locktls nor the tests of sqlfence have these lines:\n%s", block)
			}
		case "sh":
			script += readmeStep(block)
		case "console":
		default:
			t.Fatalf("nothing runs this block:\n%s", block)
		}
	}
	script = strings.ReplaceAll(script, "127.0.0.1", fmt.Sprintf("127.77.%d.%d", os.Getpid()/250%250, os.Getpid()%250+1))
	output := runScript(t, script, "CLONE="+clone)
	for _, want := range []string{`(?m)^locked with token \d+$`, `added\n`, `(?m)^apples$`, `3 of 3 held`, `scenario 1 of 1: late-renewal`} {
		if !regexp.MustCompile(want).MatchString(output) {
			t.Errorf("the output lacks %q", want)
		}
	}
	if strings.Contains(output, "PROBLEM") {
		t.Error("the fleet's status has a problem")
	}
	if !strings.Contains(output, "\nVIOLATION: ") {
		longtest.Missed(t, "the chaos test was inconclusive")
	}
}

// readmeShell starts in the clone, with a temporary home and GOPATH but with Go's usual caches.
// It copies the standard output to the file ~/output.
const readmeShell = `export GOMODCACHE=$(go env GOMODCACHE) GOCACHE=$(go env GOCACHE) GOENV=$(go env GOENV)
export XDG_CONFIG_HOME=${XDG_CONFIG_HOME:-~/.config}
mkdir -p go/pkg && cp -r "$(go env GOPATH)/pkg/sumdb" go/pkg || true
export HOME=$PWD GOPATH=$PWD/go GOBIN=
exec > >(tee ~/output)
stop() {
	replicas=$(jobs -p)
	kill $replicas
	for replica in $replicas; do wait $replica; done
}
cd "$CLONE"
`

// readmeStep adds to a block what the text around it says.
func readmeStep(block string) string {
	switch {
	case strings.HasSuffix(block, "-- ./reports\n"): // '.ci/checks/detection locks' runs all scenarios, which takes minutes.
		short := strings.Replace(strings.TrimSpace(block), " -- ", " --faults partition --duration 2s -- ", 1)
		return short + " || [ $? = 2 ]\n"
	case strings.Contains(block, "./reports "):
		const lockers = `$(grep -o '^process [0-9]* locked' ~/output | sort -u | wc -l)`
		return block + "until [ " + lockers + " = 3 ]; do sleep 1; done\nstop\n"
	case strings.HasPrefix(block, "jepsen-lite "):
		return "code=0\n" + strings.TrimSpace(block) + " || code=$?\n[ $code = 1 ] || [ $code = 2 ]\n"
	case strings.Contains(block, " &\n"):
		return block + "stop\n"
	}
	return block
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
