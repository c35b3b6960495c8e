//go:build !linux

package cli

import (
	"context"
	"errors"
)

var errLinuxOnly = errors.New("only Linux is supported: other systems cannot reliably stop a command and its descendants")

func (r *run) do(context.Context) error { return errLinuxOnly }

func runSupervisor([]string, []string) error { return errLinuxOnly }
