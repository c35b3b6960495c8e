// Package longtest is the switch for tests that run real processes or wait in real time
// for long. A plain "go test ./..." skips them, and .ci/run and .ci/nightly run them.
package longtest

import (
	"flag"
	"fmt"
	"os"
	"runtime/debug"
	"strconv"
	"testing"
)

// Enabled reports whether the environment has LONG_TESTS=1 and -short is absent.
func Enabled() bool { return os.Getenv("LONG_TESTS") == "1" && !testing.Short() }

// Require skips the test unless long tests are enabled.
func Require(t testing.TB) {
	t.Helper()
	if !Enabled() {
		t.Skip("a long test: set LONG_TESTS=1 and omit -short to run it")
	}
}

// Draws returns the default number of cases of a generated test. That is all, or sample if the
// environment has SAMPLE_TESTS=1, as in .ci/test. List such a test in .ci/heavy-tests, so that
// .ci/run draws all of its cases.
func Draws[N int | uint64](all, sample N) N {
	if os.Getenv("SAMPLE_TESTS") == "1" {
		return sample
	}
	return all
}

// Missed ends a test whose scenario did not occur, for example because a fault came too late
// on a busy machine. It skips the test, or fails it if the environment has CONCLUSIVE_TESTS=1,
// as in .ci/nightly. A test whose scenario depends on chance must try several times first.
func Missed(t testing.TB, format string, args ...any) {
	t.Helper()
	end := t.Skipf
	if os.Getenv("CONCLUSIVE_TESTS") == "1" {
		end = t.Fatalf
	}
	end("the test missed its scenario: %s", fmt.Sprintf(format, args...))
}

// Condition provides the condition [long] to a test script.
func Condition(name string) (bool, error) {
	if name != "long" {
		return false, fmt.Errorf("unknown condition %q", name)
	}
	return Enabled(), nil
}

// Overlap lets n parallel tests run concurrently, instead of one per CPU. It is for the
// TestMain of a package whose tests mostly wait. The flag -parallel still overrides it.
func Overlap(n int) {
	if err := flag.Set("test.parallel", strconv.Itoa(n)); err != nil {
		panic(err)
	}
}

// OneCPU runs the tests one at a time on one CPU, where virtual time cannot crash the race
// detector (golang.org/issue/78156). It is for TestMain. The flags -cpu and -parallel still
// override it.
func OneCPU() {
	Overlap(1)
	if err := flag.Set("test.cpu", "1"); err != nil {
		panic(err)
	}
}

// RealFiles puts temporary files back into their default directory if .ci/test has moved them
// into memory. It is for the TestMain of a package that tests what a disk does.
func RealFiles() {
	if os.Getenv("TMPDIR") == "/dev/shm" {
		os.Unsetenv("TMPDIR")
	}
}

// RelaxGC lets the heap grow further between collections, which saves a fifth of a
// simulation's CPU time. It is for TestMain. The variable GOGC still overrides it.
func RelaxGC() {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(300)
	}
}
