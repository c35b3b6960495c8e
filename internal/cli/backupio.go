package cli

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/input"
	"example.com/tenure/internal/quota"
)

// download writes a backup from the cluster to w. It fails when no data arrives for
// the timeout; time spent writing to w does not count.
func download(ctx context.Context, where *place, timeout time.Duration, w io.Writer) error {
	client, err := where.client()
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stalled := time.AfterFunc(timeout, func() {
		cancel(&tenure.UnavailableError{Reason: fmt.Sprintf("received no backup data for %v (--timeout)", timeout)})
	})
	defer stalled.Stop()
	if err := client.Backup(ctx, stallWriter{w, stalled, timeout}); err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	return nil
}

type stallWriter struct {
	w       io.Writer
	stalled *time.Timer
	timeout time.Duration
}

func (s stallWriter) Write(p []byte) (int, error) {
	s.stalled.Stop()
	defer s.stalled.Reset(s.timeout)
	return s.w.Write(p)
}

// readBackup reads a backup from a file, a pipe or standard input, decompressing it
// if necessary. It is kept in memory because it is verified before it is used; the
// state that it expands to is several times larger.
func (c *call) readBackup(path string, p *progress) (io.ReadSeeker, error) {
	source, err := input.Open(path, c.stdin)
	if err != nil {
		return nil, err
	}
	defer source.Close()
	const magic = "tenure backup "
	buffered := bufio.NewReader(source)
	switch start, err := buffered.Peek(len(magic) + 2); {
	case err != nil:
	case !bytes.HasPrefix(start, []byte(magic)):
		return nil, fmt.Errorf("%s: not a Tenure backup, neither plain nor compressed with gzip", path)
	case bytes.HasSuffix(start, []byte("\r")):
		return nil, fmt.Errorf("%s: the backup was modified: its line endings were converted to CRLF; copy the original again, as a binary file", path)
	}
	limit := quota.LargestBackup()
	content, err := io.ReadAll(io.TeeReader(io.LimitReader(buffered, limit+1), p))
	if err != nil {
		return nil, fmt.Errorf("reading %s: %w", path, err)
	}
	if int64(len(content)) > limit {
		return nil, fmt.Errorf("%s is larger than the limit of %d MiB, a third of this process's memory", path, limit>>20)
	}
	return bytes.NewReader(content), nil
}
