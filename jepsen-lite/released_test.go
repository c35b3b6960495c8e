package jepsenlite_test

import (
	"encoding/json"
	"io"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"example.com/tenure/internal/input"
	jepsenlite "example.com/tenure/jepsen-lite"
	"example.com/tenure/jepsen-lite/check"
	"example.com/tenure/jepsen-lite/plan"
)

// eachReleased runs test on the matching files of every release. The plans and the
// compressed histories are the output of that release's own code. The other
// histories come from its test data. The golden files have the formats that are newer.
func eachReleased(t *testing.T, pattern string, test func(t *testing.T, path string)) {
	paths, err := filepath.Glob("testdata/released/*/" + pattern)
	golden, _ := filepath.Glob("testdata/golden/" + pattern)
	paths = append(paths, golden...)
	if err != nil || len(paths) == 0 {
		t.Fatalf("no files match %s: %v", pattern, err)
	}
	for _, path := range paths {
		t.Run(path, func(t *testing.T) { test(t, path) })
	}
}

func TestReleasedHistoriesKeepTheirVerdicts(t *testing.T) {
	for _, want := range []check.Verdict{check.Valid, check.Violated} {
		eachReleased(t, string(want)+"/*", func(t *testing.T, path string) {
			r, err := jepsenlite.Judge(path, "", io.Discard)
			if err != nil {
				t.Fatal(err)
			}
			if r.Judgement.Verdict != want {
				t.Errorf("verdict %s, want %s: %q", r.Judgement.Verdict, want, r.Judgement.Reasons)
			}
		})
	}
}

func TestReleasedPlansOpenWhole(t *testing.T) {
	eachReleased(t, "plans/*", func(t *testing.T, path string) {
		p, err := plan.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		text, err := input.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		if p.Arena == plan.Fleet && !strings.HasPrefix(filepath.Base(path), "service") { // it lists its keys
			text = []byte(strings.NewReplacer(`"kill"`, `"kill-holder"`, `"pause"`, `"pause-holder"`).Replace(string(text)))
			if !slices.Equal(p.Names, []string{"k1", "k2", "k3", "k4"}) {
				t.Errorf("keys %q, want k1 to k4", p.Names)
			}
		}
		var stored struct {
			Version    int
			Aimed      []string
			Workloads  []string
			Faults     []plan.Fault
			Conditions plan.Conditions
		}
		if err := json.Unmarshal(text, &stored); err != nil {
			t.Fatal(err)
		}
		if !reflect.DeepEqual(p.Faults, stored.Faults) || !slices.Equal(p.Workload, stored.Workloads) || p.Conditions != stored.Conditions {
			t.Errorf("read %+v, stored %+v", p, stored)
		}
		if p.Version != stored.Version || !slices.Equal(p.Aimed, stored.Aimed) {
			t.Errorf("read version %d with the scenarios %q, stored %d with %q", p.Version, p.Aimed, stored.Version, stored.Aimed)
		}
	})
}

func TestReleasedPlanReplays(t *testing.T) {
	eachReleased(t, "plans/ledger-disk-full.json", func(t *testing.T, path string) {
		p, err := plan.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		var out strings.Builder
		r, err := jepsenlite.RunPlan(t, p, jepsenlite.Options{Dir: t.TempDir(), Out: &out})
		if err != nil || r.Judgement.Verdict != check.Valid || !strings.Contains(out.String(), " disk-full\n") {
			t.Errorf("want a valid run with a full disk: %v\n%s", err, &out)
		}
	})
}
