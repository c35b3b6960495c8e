package main

import (
	"io"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"example.com/tenure/jepsen-lite/check"
	"example.com/tenure/jepsen-lite/plan"
)

// releasedRuns returns the directories in which a release's own program has written a file.
func releasedRuns(t *testing.T, file string) (dirs []string) {
	const pattern = "../../jepsen-lite/testdata/released/*/runs/*/"
	paths, err := filepath.Glob(pattern + file)
	if err != nil || len(paths) == 0 {
		t.Fatalf("no files match %s: %v", pattern+file, err)
	}
	for _, path := range paths {
		dirs = append(dirs, filepath.Dir(path))
	}
	return dirs
}

func TestReleasedCommandsAreAccepted(t *testing.T) {
	for _, dir := range releasedRuns(t, "command.json") {
		r, err := replayerOf(&plan.Plan{Arena: plan.Fleet}, dir, nil, environment{stderr: io.Discard})
		if err != nil || !isServiceRun(r.command.Args) {
			t.Fatalf("%s: got the command %q, %v", dir, r.command.Args, err)
		}
		if _, err := parseService(r.command.Args[2:]); err != nil {
			t.Errorf("%s: %v", dir, err)
		}
	}
}

func TestReleasedResultsOpenWhole(t *testing.T) {
	excused := false
	for _, dir := range releasedRuns(t, "results.json") {
		_, results, err := findResults(dir)
		if err != nil || results.Verdict != check.Valid {
			t.Fatalf("%s: got %+v, %v", dir, results, err)
		}
		excused = excused || slices.ContainsFunc(results.Findings, func(f check.Finding) bool { return strings.Contains(f.Reason, "overlapped") })
	}
	if !excused {
		t.Error("no run has an excused overlap")
	}
}
