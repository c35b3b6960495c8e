//go:build !linux

package host

import "errors"

// Run fails: only Linux can supervise the application and follow its SQLite files.
func Run(Config) error { return errors.New("only Linux is supported: run the host in a container") }
