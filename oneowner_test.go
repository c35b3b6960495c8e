package tenure_test

import (
	"context"
	"errors"
	"go/ast"
	"go/parser"
	"go/token"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"

	"example.com/tenure/holder"
	"example.com/tenure/internal/longtest"
	"example.com/tenure/internal/testdata/ways"
	"example.com/tenure/lock"
)

// A key has one owner, however it was acquired. Package ways has the table and the scenario.
func TestOneOwner(t *testing.T) { ways.InVirtualTime(t, "", nil) }

// This adds the ways that need a whole service or a process.
func TestOneOwnerInRealTime(t *testing.T) {
	longtest.Require(t)
	if runtime.GOOS != "linux" {
		t.Skip("'tenure run' needs Linux")
	}
	program := filepath.Join(t.TempDir(), "tenure")
	if out, err := exec.Command("go", "build", "-o", program, "./cmd/tenure").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	ways.InRealTime(t, "", map[string]ways.Contender{
		"tenure run": func(ctx context.Context, c *ways.Candidate) error { return tenureRun(ctx, c, program) },
	})
}

// tenureRun has cat as its command, which owns the key as long as it echoes its input.
func tenureRun(ctx context.Context, c *ways.Candidate, program string) error {
	cmd := exec.CommandContext(ctx, program, "run", c.Key, "--addr", c.Addr, "--wait", "2s", "--timeout", "1s", "--", "cat")
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	var messages strings.Builder
	cmd.Stderr = &messages
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr, cmd.Start()); err != nil {
		return err
	}
	_ = c.Own(ctx, func() error { // The messages explain a failure.
		line := []byte("\n")
		_, writeErr := in.Write(line)
		_, readErr := io.ReadFull(out, line)
		return errors.Join(writeErr, readErr)
	})
	err := cmd.Wait()
	return errors.Join(err, errors.New(messages.String()))
}

// A new function, method or option of holder or lock needs a row in the table, unless it owns nothing.
func TestWaysCoverTheAPI(t *testing.T) {
	listed := strings.Fields(ways.OwnsNothing)
	for _, way := range ways.Table {
		listed = append(listed, strings.Fields(way.Uses)...)
	}
	exported := slices.Concat(operations(t, "holder"), operations(t, "lock"))
	// These types could also get methods from an embedded field.
	for _, typ := range []reflect.Type{reflect.TypeFor[*holder.Holder](), reflect.TypeFor[*holder.Lease](), reflect.TypeFor[*lock.Locks]()} {
		for i := range typ.NumMethod() {
			exported = append(exported, typ.Elem().String()+"."+typ.Method(i).Name)
		}
	}
	slices.Sort(exported)
	exported = slices.Compact(exported)
	for _, name := range exported {
		if !slices.Contains(listed, name) {
			t.Errorf("%s is new: add a row that uses it to ways.Table, or add it to ways.OwnsNothing", name)
		}
	}
	for _, name := range listed {
		if !slices.Contains(exported, name) {
			t.Errorf("package ways lists %s, which does not exist", name)
		}
	}
}

// A new integration needs a row in the table, and a test that runs it.
func TestWaysCoverTheIntegrations(t *testing.T) {
	dirs, err := os.ReadDir("integrations")
	if err != nil {
		t.Fatal(err)
	}
	for _, dir := range dirs {
		if dir.IsDir() && !slices.ContainsFunc(ways.Table, func(w ways.Way) bool { return w.Integration == dir.Name() }) {
			t.Errorf("integrations/%s has no row in ways.Table", dir.Name())
		}
	}
	for _, way := range ways.Table {
		if way.Integration == "" {
			continue
		}
		call := `ways\.In(Real|Virtual)Time\(t, "` + way.Integration + `"`
		if way.RealTime {
			call = strings.Replace(call, "|Virtual", "", 1)
		}
		path := filepath.Join("integrations", way.Integration, "oneowner_test.go")
		if !regexp.MustCompile(call).MatchString(read(t, path)) {
			t.Errorf("%s does not run the row %q", path, way.Name)
		}
	}
}

// operations returns the exported functions, methods and options of a package.
func operations(t *testing.T, dir string) (names []string) {
	paths, _ := filepath.Glob(filepath.Join(dir, "*.go")) // The pattern is valid.
	for _, path := range paths {
		if strings.HasSuffix(path, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for _, decl := range file.Decls {
			for _, name := range declared(decl) {
				if !slices.ContainsFunc(strings.Split(name, "."), func(part string) bool { return !token.IsExported(part) }) {
					names = append(names, dir+"."+name)
				}
			}
		}
	}
	return names
}

// declared returns the name of a function or a method, or the names in a group that declares an Option.
func declared(decl ast.Decl) (names []string) {
	switch decl := decl.(type) {
	case *ast.FuncDecl:
		if decl.Recv == nil {
			return []string{decl.Name.Name}
		}
		return []string{typeName(decl.Recv.List[0].Type) + "." + decl.Name.Name}
	case *ast.GenDecl:
		hasOption := false
		for _, spec := range decl.Specs {
			if value, ok := spec.(*ast.ValueSpec); ok {
				hasOption = hasOption || value.Type != nil && typeName(value.Type) == "Option"
				names = append(names, value.Names[0].Name)
			}
		}
		if hasOption {
			return names
		}
	}
	return nil
}

// typeName omits a pointer and type parameters.
func typeName(expr ast.Expr) string {
	for node := range ast.Preorder(expr) {
		if name, ok := node.(*ast.Ident); ok {
			return name.Name
		}
	}
	return ""
}
