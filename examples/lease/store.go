//go:build unix

package main

import (
	"fmt"
	"os"
	"syscall"
)

// write stands in for your store. It checks the token and writes in one step, as
// "UPDATE report SET text = $1, token = $2 WHERE token <= $2" does.
//
// That suffices only because the new text does not depend on the old one. A holder that reads
// the report must store its token before the read: see docs/guides/locks.md.
func write(path string, token uint64, text string) error {
	file, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	defer file.Close()
	if err := syscall.Flock(int(file.Fd()), syscall.LOCK_EX); err != nil {
		return err
	}
	var newest uint64
	_, _ = fmt.Fscan(file, &newest) // a new file has no token
	if token < newest {
		return fmt.Errorf("refused a write with token %d: the report already has token %d", token, newest)
	}
	_, err = file.WriteAt(fmt.Appendln(nil, token, text), 0)
	return err
}
