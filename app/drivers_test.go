//go:build linux || darwin

package app_test

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

// TestWithSQLite runs this package's tests, which need a SQLite driver. They are in another
// module, so that programs that embed Tenure do not depend on that driver.
func TestWithSQLite(t *testing.T) {
	if testing.Short() {
		t.Skip("compiles SQLite")
	}
	const module = "../durable/sqlitedb/internal/drivers"
	// Listing the directories also makes the go command discard a cached result when they change.
	for _, dir := range []string{module, filepath.Join(module, "apptest")} {
		_, err := os.ReadDir(dir)
		if errors.Is(err, fs.ErrNotExist) && isDownload() {
			t.Skip("the tests are only in the repository")
		}
		if err != nil {
			t.Fatal(err)
		}
	}

	ctx := t.Context()
	var timeout time.Duration // The inner tests end first, so that they print their goroutines.
	if deadline, ok := t.Deadline(); ok {
		timeout = time.Until(deadline) * 3 / 4
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, deadline.Add(-5*time.Second))
		defer cancel()
	}
	// The driver takes longer to compile and to vet than the tests take to run. These settings are
	// those of .ci/goflags, and .ci/checks/lint runs vet.
	cmd := exec.CommandContext(ctx, "go", "test", "-C", module, "-count", "1", "-parallel", "8", "-timeout", timeout.String(),
		"-vet=off", "-gcflags=modernc.org/...=-dwarf=false -l", "./apptest")
	cmd.Env = append([]string{"GOGC=300"}, os.Environ()...)
	if testing.Verbose() {
		cmd.Args = append(cmd.Args, "-v")
	}
	cmd.Stdout = t.Output()
	cmd.Stderr = cmd.Stdout
	cmd.WaitDelay = time.Second
	if err := cmd.Run(); err != nil {
		t.Fatalf("%s: %v", cmd, err)
	}
}

// isDownload reports whether this is a downloaded module, which lacks all nested modules.
func isDownload() bool {
	_, err := os.Stat("../internal/tools")
	return errors.Is(err, fs.ErrNotExist)
}
