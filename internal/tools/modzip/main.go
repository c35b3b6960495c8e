// Command modzip adds one module of a git repository's HEAD to a directory that the go
// command can use as a file:// proxy.
//
//	modzip REPOSITORY MODULE_DIR VERSION PROXY_DIR
package main

import (
	"bytes"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/mod/modfile"
	"golang.org/x/mod/module"
	"golang.org/x/mod/zip"
)

func main() {
	log.SetFlags(0)
	if len(os.Args) != 5 {
		log.Fatal("usage: modzip REPOSITORY MODULE_DIR VERSION PROXY_DIR")
	}
	if err := publish(os.Args[1], os.Args[2], os.Args[3], os.Args[4]); err != nil {
		log.Fatalf("module %s: %v", os.Args[2], err)
	}
}

func publish(repository, dir, version, proxy string) error {
	goMod, err := os.ReadFile(filepath.Join(repository, dir, "go.mod"))
	if err != nil {
		return err
	}
	parsed, err := modfile.Parse("go.mod", goMod, nil)
	if err != nil {
		return err
	}
	// Users ignore replace directives, so sibling modules must be required at this version.
	for _, r := range parsed.Require {
		if strings.HasPrefix(r.Mod.Path+"/", "example.com/tenure/") && r.Mod.Version != version {
			return fmt.Errorf("go.mod requires %s: change it to %s", r.Mod, version)
		}
	}
	if dir == "." {
		dir = ""
	}
	m := module.Version{Path: parsed.Module.Mod.Path, Version: version}
	var archive bytes.Buffer
	if err := zip.CreateFromVCS(&archive, m, repository, "HEAD", dir); err != nil {
		return err
	}
	escaped, err := module.EscapePath(m.Path)
	if err != nil {
		return err
	}
	out := filepath.Join(proxy, escaped, "@v")
	write := func(name string, content []byte) error { return os.WriteFile(filepath.Join(out, name), content, 0o644) }
	return errors.Join(
		os.MkdirAll(out, 0o755),
		write(version+".zip", archive.Bytes()),
		write(version+".mod", goMod),
		write(version+".info", fmt.Appendf(nil, "{\"Version\":%q}\n", version)),
		write("list", []byte(version+"\n")),
	)
}
