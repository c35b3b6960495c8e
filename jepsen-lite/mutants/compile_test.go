package mutants

import (
	"encoding/json"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"testing"

	"example.com/tenure/internal/longtest"
)

// Every defect compiles. Only the packages that it changes are looked at, each
// beside the others as they are: to build them all takes minutes.
func TestDefectsCompile(t *testing.T) {
	longtest.Require(t)
	source, err := FindSource(".")
	if err != nil {
		t.Fatal(err)
	}
	all, err := All()
	if err != nil {
		t.Fatal(err)
	}
	packages := listed(t, source)
	files := token.NewFileSet()
	imports := importer.ForCompiler(files, "gc", func(path string) (io.ReadCloser, error) { return os.Open(packages[path].Export) })
	for i := range all {
		planted, err := source.Plant(&all[i])
		if err != nil {
			t.Error(err)
			continue
		}
		changed := make(map[string]bool)
		for _, c := range all[i].Changes {
			changed[c.Package] = true
		}
		for folder := range changed {
			p := packages[path.Join(Module, folder)]
			var parsed []*ast.File
			for _, name := range p.GoFiles {
				path := filepath.Join(p.Dir, name)
				var text any // nil is what the file holds
				if with, ok := planted[path]; ok {
					text = with
				}
				file, err := parser.ParseFile(files, path, text, parser.SkipObjectResolution)
				if err != nil {
					t.Errorf("defect %s: %v", all[i].Name, err)
				}
				parsed = append(parsed, file)
			}
			compiler := types.Config{Importer: imports}
			if _, err := compiler.Check(p.ImportPath, files, parsed, nil); err != nil {
				t.Errorf("defect %s: %v", all[i].Name, err)
			}
		}
	}
}

// A built is what go list says of a package.
type built struct {
	ImportPath, Dir, Export string
	GoFiles                 []string
}

// listed returns the module's packages and all that they import, by path.
func listed(t *testing.T, s *Source) map[string]built {
	list := exec.Command("go", "list", "-export", "-deps", "-json=ImportPath,Dir,Export,GoFiles", "./...")
	list.Dir = s.root
	list.Stderr = os.Stderr
	out, err := list.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := list.Start(); err != nil {
		t.Fatal(err)
	}
	packages := make(map[string]built)
	for lines := json.NewDecoder(out); ; {
		var p built
		if err := lines.Decode(&p); err == io.EOF {
			break
		} else if err != nil {
			t.Fatal(err)
		}
		packages[p.ImportPath] = p
	}
	if err := list.Wait(); err != nil {
		t.Fatal(err)
	}
	return packages
}
