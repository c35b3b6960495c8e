package fleet_test

import (
	"go/build"
	"slices"
	"strings"
	"testing"
)

func TestPlacementIsPure(t *testing.T) {
	for _, path := range importsOf(t, "/internal/fleet/placement") {
		if !slices.Contains([]string{"cmp", "slices"}, path) {
			t.Errorf("placement imports %s", path)
		}
	}
}

func TestLifecycleIsPure(t *testing.T) {
	for _, path := range importsOf(t, "/internal/fleet/lifecycle") {
		if !slices.Contains([]string{"cmp", "fmt", "slices"}, path) {
			t.Errorf("lifecycle imports %s", path)
		}
	}
}

func TestNodeDoesNotLinkFleet(t *testing.T) {
	for dirs, i := []string{"/node"}, 0; i < len(dirs); i++ {
		for _, path := range importsOf(t, dirs[i]) {
			switch dir, own := strings.CutPrefix(path, module); {
			case dir == "/fleet" || dir == "/holder":
				t.Errorf("node links %s through %s", path, dirs[i])
			case own && !slices.Contains(dirs, dir):
				dirs = append(dirs, dir)
			}
		}
	}
}

const module = "example.com/tenure"

func importsOf(t *testing.T, dir string) []string {
	t.Helper()
	pkg, err := build.ImportDir(".."+dir, 0)
	if err != nil {
		t.Fatal(err)
	}
	return pkg.Imports
}
