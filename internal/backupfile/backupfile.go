// Package backupfile writes the file of a cluster's backup:
//
//	Magic | header as JSON on one line | snapshot of the state | SHA-256 of all before
package backupfile

import (
	"context"
	"crypto/sha256"
	"io"
)

// Magic is the first line of a backup.
const Magic = "tenure backup 1\n"

// Write writes a backup. It stops when ctx is cancelled.
func Write(ctx context.Context, w io.Writer, header []byte, state io.WriterTo) error {
	sum := sha256.New()
	out := cancellable{ctx, io.MultiWriter(sum, w)}
	if _, err := io.WriteString(out, Magic+string(header)+"\n"); err != nil {
		return err
	}
	if _, err := state.WriteTo(out); err != nil {
		return err
	}
	_, err := w.Write(sum.Sum(nil))
	return err
}

type cancellable struct {
	ctx context.Context
	w   io.Writer
}

func (c cancellable) Write(p []byte) (int, error) {
	if err := c.ctx.Err(); err != nil {
		return 0, err
	}
	return c.w.Write(p)
}
