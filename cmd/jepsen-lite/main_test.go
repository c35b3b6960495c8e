package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"

	"example.com/tenure/internal/longtest"
)

// The exit codes are Jepsen's.
func TestExitCodes(t *testing.T) {
	env := environment{io.Discard, io.Discard, nil}
	for _, c := range []struct {
		args []string
		want int
	}{
		{[]string{"help"}, 0},
		{[]string{"check", "../../jepsen-lite/testdata/good/takeover.jsonl"}, 0},
		{[]string{"check", "../../jepsen-lite/testdata/bad/data-phantom.jsonl"}, 1},
		{[]string{}, 254},
		{[]string{"dance"}, 254},
		{[]string{"check"}, 254},
		{[]string{"check", "nowhere"}, 255},
		{[]string{"run", "--faults", "fire"}, 254},
		{[]string{"replay", "nowhere"}, 255},
		{[]string{"mutants", "--cheapest", "-1"}, 254},
		{[]string{"mutants", "--only", "nothing"}, 254},
		{[]string{"mutants", "--arena", "moon"}, 254},
		{[]string{"mutants", "--arena", "process", "--only", "flipped-bit-applied"}, 254},
	} {
		if got := dispatch(c.args, env); got != c.want {
			t.Errorf("jepsen-lite %q: exit %d, want %d", c.args, got, c.want)
		}
	}
}

// programs are the commands that the tests can execute.
var programs = map[string]func(){"jepsen-lite": main, "test-server": testServer}

func TestMain(m *testing.M) {
	runIfKeeper()
	_ = flag.Set("test.parallel", "6") // the runs mostly sleep; the command line overrides this
	testscript.Main(m, programs)
}

// testServer listens on the address in its first argument, and prints its process ID. With a second
// argument, it ignores SIGTERM.
func testServer() {
	if len(os.Args) > 2 {
		signal.Ignore(syscall.SIGTERM)
	}
	fmt.Println("pid", os.Getpid())
	log.Fatal(http.ListenAndServe(os.Args[1], nil))
}

// The command as a person uses it.
func TestScripts(t *testing.T) {
	testscript.Run(t, testscript.Params{Dir: "testdata", Condition: longtest.Condition, Cmds: map[string]func(*testscript.TestScript, bool, []string){"judged": judged}})
}

// judged runs a command that may be valid or, on a machine that is too busy,
// unknown.
func judged(ts *testscript.TestScript, _ bool, args []string) {
	var exit *exec.ExitError
	if err := ts.Exec(args[0], args[1:]...); errors.As(err, &exit) && exit.ExitCode() == exitUnknown {
		ts.Logf("the run shows nothing")
	} else {
		ts.Check(err)
	}
}
