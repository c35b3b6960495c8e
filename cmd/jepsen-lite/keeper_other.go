//go:build !unix

package main

import (
	"errors"
	"io"
	"os"
	"os/exec"
)

func startKeeper(*exec.Cmd, *os.File) (*exec.Cmd, io.WriteCloser, error) {
	return nil, nil, errors.New("--server needs a Unix system: start the server yourself, and use --relay")
}

func runIfKeeper() {}
