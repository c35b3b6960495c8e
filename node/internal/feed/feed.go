package feed

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/expiry"
	"example.com/tenure/internal/wire"
	"example.com/tenure/node/internal/lifetime"
)

// A feed is a watch whose events are kept in blocks, which clients ask for by
// number.
type feed struct {
	server  *Server
	id      string
	options tenure.WatchOptions
	watch   tenure.Watch
	end     context.CancelFunc // of the reading

	mu     sync.Mutex
	first  uint64   // number of the oldest block
	blocks [][]byte // as they go over the wire
	bytes  int      // of all blocks
	fresh  []tenure.Event
	news   chan struct{} // closed when there is something fresh; nil if nobody waits
	newest uint64        // index of the newest event
	// judged has the latest overdue or expired event of each tenure, for clients that join later.
	judged map[string]tenure.Event
	err    error         // why there are no more events
	asking int           // clients that wait for an answer
	asked  time.Duration // when the last of them had it
	served bool          // somebody has asked for events, and not only begun
	idle   tenure.Timer
}

// rests reports whether the feed has been unused for a while. A feed that checks expiry is not
// evicted earlier. Opening one reads all its tenures, so a client that kept opening them could
// occupy the node.
func (f *feed) rests() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.asking == 0 && f.server.clock.Now()-f.asked > followTime
}

// judges returns the number of held tenures whose expiry the feed checks.
func (f *feed) judges(held int) int {
	if f.options.Expiry == "" {
		return 0
	}
	return cmp.Or(expiry.Judges(f.watch), held)
}

// enter and leave count the waiting clients. An unused feed is closed.
func (f *feed) enter() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.asking++
	if f.idle != nil {
		f.idle.Stop()
	}
}

func (f *feed) leave() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.asking--; f.asking == 0 {
		f.asked = f.server.clock.Now()
		f.idle = f.server.clock.AfterFunc(followIdle, f.close)
	}
}

// close ends the feed, unless somebody asks for it again and there is more to come.
func (f *feed) close() {
	s := f.server
	s.mu.Lock()
	defer s.mu.Unlock()
	s.drop(f)
}

// drop is close with the server's lock held. It reports whether the feed has ended.
func (s *Server) drop(f *feed) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.asking > 0 && f.err == nil {
		return false
	}
	if s.open[f.options] == f {
		delete(s.open, f.options)
		s.count.Store(int64(len(s.open)))
	}
	if f.idle != nil {
		f.idle.Stop() // which would keep what the feed has in memory
	}
	f.end()
	f.watch.Close()
	return true
}

// read adds the watch's events to the feed, one log entry at a time.
func (f *feed) read(ctx context.Context) {
	var entry []tenure.Event
	for {
		e, err := f.watch.Next(ctx)
		if err == nil {
			entry = append(entry, e)
			if f.watch.More() {
				continue
			}
		}
		f.mu.Lock()
		f.err = err
		for i := range entry {
			f.take(&entry[i])
		}
		if len(f.fresh) >= min(mostFollowed, f.share()/eventBytes) {
			f.seal()
		}
		if f.news != nil {
			close(f.news)
			f.news = nil
		}
		f.mu.Unlock()
		entry = reused(entry)
		if err != nil {
			f.close()
			return
		}
	}
}

// take adds an event, and keeps what later clients need. It omits the expiry of a tenure that
// has ended, because a client that joins now would never see that end. The caller holds the
// lock.
func (f *feed) take(e *tenure.Event) {
	switch f.newest = max(f.newest, e.Index); e.Kind {
	case tenure.EventOverdue, tenure.EventExpired:
		if !f.stands(e) {
			return
		}
		f.judged[e.Record.Key] = *e
	case tenure.EventMissed:
		clear(f.judged) // the watch reports them again
	default:
		delete(f.judged, e.Record.Key)
	}
	f.fresh = append(f.fresh, *e)
}

// stands reports whether the tenure that was judged has not ended.
func (f *feed) stands(judged *tenure.Event) bool {
	r := f.server.machine.View(judged.Record.Key).Record
	return r.Held && r.Epoch == judged.Record.Epoch
}

// share is how many bytes the feed may keep.
func (f *feed) share() int {
	share := feedBytes / int(max(f.server.count.Load(), 1))
	if f.isFollowed() {
		return max(share, leastFeed)
	}
	return share
}

// isFollowed reports whether somebody asks for events, or did a moment ago and is about to ask again.
func (f *feed) isFollowed() bool {
	return f.served && (f.asking > 0 || f.server.clock.Now()-f.asked < followTime)
}

// reused returns the buffer for the next events. It reuses the previous one unless that is too
// large for a thousand feeds to keep.
func reused(events []tenure.Event) []tenure.Event {
	if cap(events) > 64 {
		return nil
	}
	return events[:0]
}

// seal encodes the new events as a block, and drops the oldest blocks beyond the feed's share.
// The newest block is exempt only while the feed has clients. The caller holds the lock.
func (f *feed) seal() {
	if len(f.fresh) == 0 {
		return
	}
	b := wire.AppendEvents(nil, f.fresh)
	f.fresh = reused(f.fresh)
	f.blocks, f.bytes = append(f.blocks, b), f.bytes+len(b)
	most, kept := f.share(), 0
	if f.isFollowed() {
		kept = 1
	}
	for f.bytes > most && len(f.blocks) > kept {
		f.bytes -= len(f.blocks[0])
		f.blocks[0], f.blocks = nil, f.blocks[1:]
		f.first++
	}
}

// begin returns the starting position of a new client.
func (f *feed) begin() []byte {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.seal()
	begun := wire.Followed{ID: f.id, Next: f.first + uint64(len(f.blocks)), Age: -1}
	if f.options.Resume {
		begun.Next = 0 // all of this feed comes after what the client has seen
		return wire.AppendFollowed(nil, &begun)
	}
	begun.Age = f.server.fresh.Age() // read first, so that the state is at least this recent
	begun.Seen = f.server.ring.Newest()
	return wire.AppendFollowed(nil, &begun, wire.AppendEvents(nil, f.judgements(nil)))
}

// judgements appends the judgements of tenures that stand. It is called with the lock held.
func (f *feed) judgements(to []tenure.Event) []tenure.Event {
	for _, e := range f.judged {
		if f.stands(&e) {
			to = append(to, e)
		}
	}
	return to
}

// next returns a response with the blocks from the given number on. It builds the response
// without the lock, so that lagging clients do not delay others.
func (f *feed) next(ctx context.Context, from uint64) ([]byte, error) {
	answer, blocks, err := f.after(ctx, from)
	if err != nil {
		return nil, err
	}
	size := 128
	for _, b := range blocks {
		size += len(b)
	}
	return wire.AppendFollowed(make([]byte, 0, size), &answer, blocks...), nil
}

// after returns the blocks from a number on, and waits for a while if there are none.
func (f *feed) after(ctx context.Context, from uint64) (answer wire.Followed, blocks [][]byte, err error) {
	asked := f.server.clock.Now()
	f.mu.Lock()
	defer f.mu.Unlock()
	f.served = true
	if from >= f.first+uint64(len(f.blocks)) && len(f.fresh) == 0 && f.err == nil {
		if f.news == nil {
			f.news = make(chan struct{})
		}
		news, more := f.news, min(max(followMore, time.Duration(f.asking)*followEach), followMost)
		f.mu.Unlock()
		f.await(ctx, news, more)
		f.mu.Lock()
	}
	answer = wire.Followed{ID: f.id, Age: f.watch.Age()} // before fresh is taken, which then has all
	answer.Waited = f.server.clock.Now() - asked
	f.seal()
	end := f.first + uint64(len(f.blocks))
	switch {
	case ctx.Err() != nil:
		return answer, nil, ctx.Err()
	case from < f.first:
		answer.Next = end
		missed := []tenure.Event{{Kind: tenure.EventMissed, Index: f.newest}}
		return answer, [][]byte{wire.AppendEvents(nil, f.judgements(missed))}, nil
	case from >= end && f.err != nil:
		return answer, nil, errors.Join(&tenure.UnavailableError{Reason: "the watch has ended"}, f.err)
	}
	size := 0
	blocks = slices.Clone(f.blocks[min(from, end)-f.first:])
	for i, b := range blocks {
		if size += len(b); size > answerBytes && i > 0 {
			blocks, answer.Age = blocks[:i], -1
			break
		}
	}
	answer.Next = min(from, end) + uint64(len(blocks))
	return answer, blocks, nil
}

// await waits for a new event, and then briefly for more.
func (f *feed) await(ctx context.Context, news <-chan struct{}, more time.Duration) {
	late := make(chan struct{})
	// All idle watches respond at the same instant, so that each client and this node wake once.
	timer := f.server.clock.AfterFunc(time.Until(time.Now().Truncate(followTime).Add(followTime)), func() { close(late) })
	defer timer.Stop()
	select {
	case <-news:
		lifetime.Pause(ctx, more)
	case <-late:
	case <-ctx.Done():
	}
}
