package main

import (
	"os"
	"path/filepath"
	"testing"
)

func writeFunction(t *testing.T, body string) (path string) {
	t.Helper()
	path = filepath.Join(t.TempDir(), "p.go")
	if err := os.WriteFile(path, []byte(function(body)), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func function(body string) string { return "package p\n\nfunc f() {\n" + body + "\n}\n" }

func TestFindings(t *testing.T) {
	for header, want := range map[string]int{
		"ok":                             0,
		"v := f(); ok":                   0,
		"err = f(); err != nil":          0,
		"s.a, err = f(); err != nil":     0,
		"s.n++; s.n > 3":                 0,
		"m[k] -= 2; m[k] == 0":           0,
		"v = f(); v.ready()":             0,
		"s.do(Close); s.Phase != Stuck":  1,
		"x = f(); y":                     1,
		"s.a = f(); s.b":                 1,
		"a = f(); s.a":                   1,
		"n++; done":                      1,
		"<-c; done":                      1,
		"c <- v; v > 0":                  1,
		"a {} else if f(); b":            1,
		"f(func() { if g(); a {} }); ok": 2,
	} {
		got, err := checkFile(writeFunction(t, "if "+header+" {}"), false)
		if err != nil || len(got) != want {
			t.Errorf("if %s: got %v and %v, want %d findings", header, got, err, want)
		}
	}
}

func TestFixLeavesElseIf(t *testing.T) {
	path := writeFunction(t, "if f(); a { // why\nif n++; b {\n}\n} else if g(); c {\n}")
	remaining, err := checkFile(path, true)
	if err != nil || len(remaining) != 1 {
		t.Errorf("got %v and %v, want the else if", remaining, err)
	}
	got, err := os.ReadFile(path)
	want := function("\tf()\n\tif a { // why\n\t\tn++\n\t\tif b {\n\t\t}\n\t} else if g(); c {\n\t}")
	if err != nil || string(got) != want {
		t.Errorf("got %v and\n%s\nwant\n%s", err, got, want)
	}
}
