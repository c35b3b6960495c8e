//go:build !linux

package embedded

import (
	"errors"
	"os/exec"
)

func (command) again() (*exec.Cmd, error) {
	return nil, errors.New("a node runs in a child process only on Linux")
}

func becomeChild() {}
