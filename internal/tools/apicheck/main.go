// Command apicheck compares a module's exported Go API with a recorded baseline.
//
//	apicheck record MODULE_DIR BASELINE
//	apicheck check  MODULE_DIR BASELINE...
//
// It differs from the apidiff command in two ways. It follows exported aliases into
// internal packages, and its baselines contain no file paths.
package main

import (
	"archive/zip"
	"bytes"
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"log"
	"os"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/gcexportdata"
	"golang.org/x/tools/go/packages"
)

// A baseline is a zip archive with the export data of each package in IMPORT_PATH+suffix.
const suffix = ".export"

func main() {
	log.SetFlags(0)
	commands := map[string]func([]*types.Package, string) error{"record": record, "check": check}
	if len(os.Args) < 4 || commands[os.Args[1]] == nil {
		log.Fatal("usage: apicheck record|check MODULE_DIR BASELINE...")
	}
	pkgs, err := load(os.Args[2])
	if err != nil {
		log.Fatal(err)
	}
	status := 0
	for _, baseline := range os.Args[3:] {
		if err := commands[os.Args[1]](pkgs, baseline); err != nil {
			log.Printf("%s:\n%v", baseline, err)
			status = 1
		}
	}
	os.Exit(status)
}

// load type-checks the declarations of the importable packages in dir.
func load(dir string) ([]*types.Package, error) {
	loaded, err := packages.Load(&packages.Config{
		Dir:       dir,
		Env:       append(os.Environ(), "CGO_ENABLED=0", "GOOS=linux", "GOARCH=amd64"),
		Mode:      packages.NeedName | packages.NeedTypes | packages.NeedImports | packages.NeedDeps,
		ParseFile: parseDeclarations,
	}, "./...")
	if err != nil {
		return nil, err
	}
	var pkgs []*types.Package
	for _, p := range loaded {
		for _, e := range p.Errors {
			// Removing function bodies leaves imports unused.
			if !strings.HasSuffix(e.Msg, "and not used") && e.Msg != "missing return" {
				return nil, e
			}
		}
		if p.Name != "main" && !internal(p.Types) {
			pkgs = append(pkgs, p.Types)
		}
	}
	return pkgs, nil
}

// parseDeclarations empties function bodies, which take most of the time to check.
func parseDeclarations(fset *token.FileSet, name string, src []byte) (*ast.File, error) {
	file, err := parser.ParseFile(fset, name, src, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	for _, decl := range file.Decls {
		if f, ok := decl.(*ast.FuncDecl); ok && f.Body != nil {
			f.Body.List = nil
		}
	}
	return file, nil
}

func internal(p *types.Package) bool {
	return p != nil && slices.Contains(strings.Split(p.Path(), "/"), "internal")
}

func record(pkgs []*types.Package, baseline string) error {
	if len(pkgs) == 0 {
		return nil
	}
	var buf bytes.Buffer
	archive := zip.NewWriter(&buf)
	for _, p := range pkgs {
		w, err := archive.Create(p.Path() + suffix)
		if err != nil {
			return err
		}
		if err := gcexportdata.Write(w, token.NewFileSet(), p); err != nil {
			return err
		}
	}
	if err := archive.Close(); err != nil {
		return err
	}
	return os.WriteFile(baseline, buf.Bytes(), 0o644)
}

func read(baseline string) ([]*types.Package, error) {
	archive, err := zip.OpenReader(baseline)
	if err != nil {
		return nil, err
	}
	defer archive.Close()
	var pkgs []*types.Package
	for _, file := range archive.File {
		r, err := file.Open()
		if err != nil {
			return nil, err
		}
		p, err := gcexportdata.Read(r, token.NewFileSet(), map[string]*types.Package{}, strings.TrimSuffix(file.Name, suffix))
		if err = errors.Join(err, r.Close()); err != nil {
			return nil, err
		}
		pkgs = append(pkgs, p)
	}
	return pkgs, nil
}

func check(current []*types.Package, baseline string) error {
	released, err := read(baseline)
	if err != nil {
		return fmt.Errorf("read %s: %w", baseline, err)
	}
	var breaks []error
	for _, old := range released {
		i := slices.IndexFunc(current, func(p *types.Package) bool { return p.Path() == old.Path() })
		if i < 0 {
			breaks = append(breaks, fmt.Errorf("%s: package removed", old.Path()))
			continue
		}
		for _, c := range append(apidiff.Changes(old, current[i]).Changes, aliasChanges(old, current[i])...) {
			if !c.Compatible {
				breaks = append(breaks, fmt.Errorf("%s: %s", old.Path(), c.Message))
			}
		}
	}
	return errors.Join(breaks...)
}

// aliasChanges returns the changes to internal types that old exports through aliases.
func aliasChanges(old, current *types.Package) []apidiff.Change {
	var changes []apidiff.Change
	for _, name := range old.Scope().Names() {
		before, after := internalTarget(old, name), internalTarget(current, name)
		if before == nil || after == nil {
			continue
		}
		subject := regexp.MustCompile(`^(\(\*)?` + before.Name() + `\b`)
		for _, c := range apidiff.Changes(before.Pkg(), after.Pkg()).Changes {
			if subject.MatchString(c.Message) {
				changes = append(changes, c)
			}
		}
	}
	return changes
}

// internalTarget returns the internal type for which name is an exported alias, or nil.
func internalTarget(p *types.Package, name string) *types.TypeName {
	alias, ok := p.Scope().Lookup(name).(*types.TypeName)
	if !ok || !alias.Exported() {
		return nil
	}
	if named, ok := types.Unalias(alias.Type()).(*types.Named); ok && internal(named.Obj().Pkg()) {
		return named.Obj()
	}
	return nil
}
