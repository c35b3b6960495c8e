package cli

import (
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mattn/go-isatty"
)

const progressInterval = 200 * time.Millisecond

// A progress counts the bytes written to it.
type progress struct{ bytes atomic.Int64 }

func (p *progress) Write(data []byte) (int, error) {
	p.bytes.Add(int64(len(data)))
	return len(data), nil
}

// startProgress shows a status line on standard error, if that is a terminal. stop
// erases the line and can be called repeatedly.
func (c *call) startProgress(label string) (p *progress, stop func()) {
	p = new(progress)
	if file, ok := c.stderr.(*os.File); !ok || !isatty.IsTerminal(file.Fd()) || c.out.json() {
		return p, func() {}
	}
	done := make(chan struct{})
	var drawing sync.WaitGroup
	drawing.Go(func() {
		for start := time.Now(); ; {
			line := fmt.Sprintf("%s: %.1f MiB, %.0f s", label, float64(p.bytes.Load())/(1<<20), time.Since(start).Seconds())
			fmt.Fprint(c.stderr, "\r", line)
			select {
			case <-time.After(progressInterval):
			case <-done:
				fmt.Fprintf(c.stderr, "\r%*s\r", len(line), "")
				return
			}
		}
	})
	return p, sync.OnceFunc(func() {
		close(done)
		drawing.Wait()
	})
}
