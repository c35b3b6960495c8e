package leader

import "context"

// A sharedRead is one read request for all callers that arrive before it is in an entry.
type sharedRead struct {
	Request
	done chan struct{}
}

// ReadIndex returns the index of an entry that was appended after the call began.
// Concurrent callers share one request, and take no lock to join it: hundreds of
// them would otherwise queue for the sequencer's mutex in front of each renewal.
func (s *Sequencer) ReadIndex(ctx context.Context) (uint64, error) {
	read := s.joinRead()
	select {
	case <-read.done:
		return read.Index, read.Err
	case <-ctx.Done():
		return 0, ctx.Err()
	}
}

// joinRead returns a read that is in no entry yet. That holds for s.nextRead, because
// next clears it before it builds an entry.
func (s *Sequencer) joinRead() *sharedRead {
	for {
		if read := s.nextRead.Load(); read != nil {
			return read
		}
		read := &sharedRead{done: make(chan struct{})}
		read.Done = func(*Request) { close(read.done) }
		if !s.nextRead.CompareAndSwap(nil, read) {
			continue
		}
		if err := s.Submit(&read.Request); err != nil {
			s.nextRead.CompareAndSwap(read, nil)
			read.finish(0, err)
		}
		return read
	}
}
