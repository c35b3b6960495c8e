package tenure_test

import (
	"go/build"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestLayers checks the layers in architecture.md. They list every directory of internal/,
// and a package imports only packages that are listed before it.
func TestLayers(t *testing.T) {
	_, page, _ := strings.Cut(read(t, "docs/design/architecture.md"), "\n## Layers\n")
	page, _, _ = strings.Cut(page, "\n## ")
	var listed []string
	for _, row := range regexp.MustCompile("(?m)^\\| `([\\w/-]+)` \\|").FindAllStringSubmatch(page, -1) {
		listed = append(listed, row[1])
	}
	for _, dir := range internalPackages(t) {
		if !slices.Contains(listed, dir) {
			t.Errorf("architecture.md does not list %s", dir)
		}
	}
	for i, dir := range listed {
		for _, imported := range ownImports(t, dir) {
			if slices.Contains(listed[i:], imported) {
				t.Errorf("%s imports %s, which architecture.md lists after it", dir, imported)
			}
		}
	}
}

func internalPackages(t *testing.T) (dirs []string) {
	err := filepath.WalkDir("internal", func(path string, entry fs.DirEntry, err error) error {
		if entry.Name() == "testdata" {
			return fs.SkipDir
		}
		if dir := filepath.ToSlash(filepath.Dir(path)); strings.HasSuffix(path, ".go") && !slices.Contains(dirs, dir) {
			dirs = append(dirs, dir)
		}
		return err
	})
	if err != nil || len(dirs) == 0 {
		t.Fatalf("found %d packages: %v", len(dirs), err)
	}
	return dirs
}

// ownImports returns the directories of this module that a package imports on Linux.
func ownImports(t *testing.T, dir string) (dirs []string) {
	linux := build.Default
	linux.GOOS = "linux"
	pkg, err := linux.ImportDir(dir, 0)
	if err != nil {
		t.Fatal(err)
	}
	for _, path := range pkg.Imports {
		if imported, own := strings.CutPrefix(path, "example.com/tenure/"); own {
			dirs = append(dirs, imported)
		}
	}
	return dirs
}
