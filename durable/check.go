package durable

import "context"

// A sharedCheck is one read of the head for all calls that arrived before it began. A
// call must not join a running check, which may have missed a seal.
type sharedCheck struct {
	ctx     context.Context
	cancel  context.CancelFunc
	waiters int // guarded by Log.mu
	done    chan struct{}
	err     error
}

// awaitSealCheck returns the result of a seal check that begins after the call.
func (l *Log) awaitSealCheck(ctx context.Context) error {
	c := l.joinNextCheck()
	select {
	case <-c.done:
		return c.err
	case <-ctx.Done():
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if c.waiters--; c.waiters == 0 {
		c.cancel()
		if l.nextCheck == c {
			l.nextCheck = nil
		}
	}
	return ctx.Err()
}

func (l *Log) joinNextCheck() *sharedCheck {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.nextCheck == nil {
		l.nextCheck = &sharedCheck{done: make(chan struct{})}
		l.nextCheck.ctx, l.nextCheck.cancel = context.WithCancel(context.Background())
	}
	if !l.checking {
		l.checking = true
		go l.runChecks()
	}
	l.nextCheck.waiters++
	return l.nextCheck
}

func (l *Log) runChecks() {
	for {
		l.mu.Lock()
		c := l.nextCheck
		l.nextCheck, l.checking = nil, c != nil
		l.mu.Unlock()
		if c == nil {
			return
		}
		c.err = l.checkSeal(c.ctx)
		c.cancel()
		close(c.done)
	}
}
