package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// .ci/checks/presets runs the real servers.
func TestPostgresIsFoundInPathOrByItsVersion(t *testing.T) {
	root := t.TempDir()
	postgres := *presets["postgres"]
	postgres.versions = filepath.Join(root, "*", "bin")
	t.Setenv("PATH", filepath.Join(root, "path"))
	if _, err := postgres.locate(); err == nil || !strings.Contains(err.Error(), "apt-get install postgresql") {
		t.Errorf("without a server: got %v", err)
	}
	for _, step := range []struct{ dir, programs, want string }{
		{"9.6/bin", "initdb postgres", "9.6/bin"},
		{"15/bin", "initdb postgres", "15/bin"},
		{"17/bin", "psql", "15/bin"},
		{"path", "initdb", "15/bin"},
		{"path", "postgres", "path"},
	} {
		if err := os.MkdirAll(filepath.Join(root, step.dir), 0o755); err != nil {
			t.Fatal(err)
		}
		for program := range strings.FieldsSeq(step.programs) {
			if err := os.WriteFile(filepath.Join(root, step.dir, program), nil, 0o755); err != nil {
				t.Fatal(err)
			}
		}
		if got, err := postgres.locate(); got != filepath.Join(root, step.want) {
			t.Errorf("after %+v: got %q, %v", step, got, err)
		}
	}
}
