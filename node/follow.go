package node

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/expiry"
	"example.com/tenure/internal/wire"
)

const (
	// followTime is how long a client's watch waits for an event before it is
	// answered without one, which tells the client how new its view is; and
	// followIdle how long a feed is kept that nobody asks for.
	followTime = time.Second
	followIdle = 30 * time.Second
	// followMore is how long an answer waits for more events, so that they go together:
	// longer where many follow, at followEach for each up to followMost, so that telling a
	// hundred of each log entry by itself doesn't take all processors. There are
	// mostFollowed in a block.
	followMore   = time.Millisecond
	followEach   = 100 * time.Microsecond
	followMost   = 20 * time.Millisecond
	mostFollowed = 4096
	// feedBytes is how many bytes of events all feeds together keep for clients that are
	// behind, each the same part, but at least leastFeed if somebody follows it; and answerBytes
	// about how many a feed gives in one answer. An event that is not in a block yet takes eventBytes.
	feedBytes   = 16 << 20
	leastFeed   = 64 << 10
	answerBytes = 1 << 20
	eventBytes  = 72
	// mostFeeds is how many there may be. For one more, another makes room for which
	// nobody asks at the moment.
	mostFeeds = 1024
	// leastJudged is how many tenures all feeds together may judge at least, at some 150
	// bytes each, and judgedShare how many times those that stand.
	leastJudged = 1 << 16
	judgedShare = 4
	// fewJudged is up to how many a feed counts as small, such as that of a fleet's members.
	// Those together may judge leastJudged besides, so that large ones don't keep them out.
	fewJudged = 512
)

// feeds are the watches of this node's clients. Those who watch the same have one
// feed, so that its events are found, judged and encoded once, however many follow.
type feeds struct {
	mu    sync.Mutex
	open  map[tenure.WatchOptions]*feed
	count atomic.Int64 // of open
}

// A feed is a watch whose events are kept in blocks, which clients ask for by
// number.
type feed struct {
	node    *Node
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
	// judged has the last judgement of each tenure that was told to be overdue or
	// expired, for those who begin to follow later.
	judged map[string]tenure.Event
	err    error         // why there are no more events
	asking int           // clients that wait for an answer
	asked  time.Duration // when the last of them had it
	served bool          // somebody has asked for events, and not only begun
	idle   tenure.Timer
}

// watchFor begins a client's watch, or answers its call for the next events.
func (n *Node) watchFor(ctx context.Context, ask *wire.Follow) (encoded, error) {
	if ask.ID == "" {
		return n.feeds.join(n, ask.Options)
	}
	n.feeds.mu.Lock()
	f := n.feeds.open[ask.Options]
	if f == nil || f.id != ask.ID {
		n.feeds.mu.Unlock()
		return nil, &tenure.UnavailableError{Reason: "the watch was not polled in time: start a new one"}
	}
	f.enter()
	n.feeds.mu.Unlock()
	defer f.leave()
	return f.next(ctx, ask.Next)
}

// join has a client follow a feed, which is opened if there is none. As long as that has
// not looked, it may judge all tenures; only if there is no room for so many are they counted.
func (fs *feeds) join(n *Node, o tenure.WatchOptions) (encoded, error) {
	if o.Expiry == "" {
		return fs.tryJoin(n, o, 0)
	}
	_, held := n.machine.Len()
	begun, err := fs.tryJoin(n, o, max(held, fewJudged+1))
	if errors.Is(err, tenure.ErrUnavailable) {
		page, failed := n.machine.List(n.ctx, tenure.Listing{Prefix: o.Expiry, Limit: fewJudged})
		if failed == nil && page.Cursor == "" {
			return fs.tryJoin(n, o, max(len(page.Views), 1))
		}
	}
	return begun, err
}

func (fs *feeds) tryJoin(n *Node, o tenure.WatchOptions, judges int) (encoded, error) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	f := fs.open[o]
	if f == nil {
		w, err := n.Watch(o)
		if err != nil {
			return nil, err
		}
		if err := fs.makeRoom(n, judges); err != nil {
			w.Close()
			return nil, err
		}
		ctx, end := context.WithCancel(n.ctx)
		f = &feed{node: n, id: rand.Text(), options: o, watch: w, end: end, judged: make(map[string]tenure.Event)}
		if fs.open == nil {
			fs.open = make(map[tenure.WatchOptions]*feed)
		}
		fs.open[o] = f
		fs.count.Store(int64(len(fs.open)))
		n.background.start(func() { f.read(ctx) })
	}
	f.enter()
	defer f.leave()
	return f.begin(), nil
}

// makeRoom sees to it that there may be one more feed, which judges so many tenures. It is
// called with the lock held.
func (fs *feeds) makeRoom(n *Node, judged int) error {
	_, held := n.machine.Len()
	few, most := judged <= fewJudged, max(leastJudged, judgedShare*held)
	if few {
		most = leastJudged
	}
	counts := func(judges int) bool { return judges > 0 && (judges <= fewJudged) == few }
	if judged > 0 {
		for _, f := range fs.open {
			if judges := f.judges(held); counts(judges) {
				judged += judges
			}
		}
	}
	full := func() bool { return len(fs.open) >= mostFeeds || judged > most }
	for _, f := range fs.open { // in no order: most likely one of whoever opens many
		if !full() {
			return nil
		}
		judges := f.judges(held)
		if !counts(judges) && judged > most || judges > 0 && !f.rests() {
			continue
		}
		if fs.drop(f) && counts(judges) {
			judged -= judges
		}
	}
	if !full() {
		return nil
	}
	return &tenure.UnavailableError{Reason: fmt.Sprintf("clients watch %d different sets of keys at this node, which is its limit: try another node or retry later", len(fs.open))}
}

// rests reports whether nobody has asked for the feed for a while. One that judges makes
// no room before: to begin another takes a look at all its tenures, and whoever begins one
// after the other would have the node do nothing else.
func (f *feed) rests() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.asking == 0 && f.node.cfg.Clock.Now()-f.asked > followTime
}

// judges returns how many tenures the feed judges, of those that stand.
func (f *feed) judges(held int) int {
	if f.options.Expiry == "" {
		return 0
	}
	return cmp.Or(expiry.Judges(f.watch), held)
}

// enter and leave count who asks. A feed that nobody asks for is closed.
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
		f.asked = f.node.cfg.Clock.Now()
		f.idle = f.node.cfg.Clock.AfterFunc(followIdle, f.close)
	}
}

// close ends the feed, unless somebody asks for it again and there is more to come.
func (f *feed) close() {
	fs := &f.node.feeds
	fs.mu.Lock()
	defer fs.mu.Unlock()
	fs.drop(f)
}

// drop is close with the feeds' lock held. It reports whether the feed has ended.
func (fs *feeds) drop(f *feed) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.asking > 0 && f.err == nil {
		return false
	}
	if fs.open[f.options] == f {
		delete(fs.open, f.options)
		fs.count.Store(int64(len(fs.open)))
	}
	if f.idle != nil {
		f.idle.Stop() // which would keep what the feed has in memory
	}
	f.end()
	f.watch.Close()
	return true
}

// read takes in the watch's events, those of an entry together.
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

// take takes in an event, and keeps what is to be told to those who come later. A
// judgement of a tenure that has ended is left out: who begins to follow at this moment
// will not hear of the end, which came before. It is called with the lock held.
func (f *feed) take(e *tenure.Event) {
	switch f.newest = max(f.newest, e.Index); e.Kind {
	case tenure.EventOverdue, tenure.EventExpired:
		if !f.stands(e) {
			return
		}
		f.judged[e.Record.Key] = *e
	case tenure.EventMissed:
		clear(f.judged) // the watch tells it anew
	default:
		delete(f.judged, e.Record.Key)
	}
	f.fresh = append(f.fresh, *e)
}

// stands reports whether the tenure that was judged has not ended.
func (f *feed) stands(judged *tenure.Event) bool {
	r := f.node.machine.View(judged.Record.Key).Record
	return r.Held && r.Epoch == judged.Record.Epoch
}

// share is how many bytes the feed may keep.
func (f *feed) share() int {
	share := feedBytes / int(max(f.node.feeds.count.Load(), 1))
	if f.isFollowed() {
		return max(share, leastFeed)
	}
	return share
}

// isFollowed reports whether somebody asks for events, or did a moment ago and is about to ask again.
func (f *feed) isFollowed() bool {
	return f.served && (f.asking > 0 || f.node.cfg.Clock.Now()-f.asked < followTime)
}

// reused returns room for the next events: that of the last ones, unless they were so many
// that a thousand feeds could not all keep it.
func reused(events []tenure.Event) []tenure.Event {
	if cap(events) > 64 {
		return nil
	}
	return events[:0]
}

// seal makes a block of what is fresh, and drops the oldest blocks if there are too many: the
// newest stays only for those who follow. It is called with the lock held.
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

// begin returns where a client begins that follows from now on.
func (f *feed) begin() encoded {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.seal()
	begun := wire.Followed{ID: f.id, Next: f.first + uint64(len(f.blocks)), Age: -1}
	if f.options.Resume {
		begun.Next = 0 // all of this feed comes after what the client has seen
		return wire.AppendFollowed(nil, &begun)
	}
	begun.Age = f.node.age() // before the look: all up to there is in the state
	begun.Seen = f.node.ring.Newest()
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

// next returns the answer with the blocks from a number on. It is put together without
// the lock, so that those who are far behind hold up nobody else.
func (f *feed) next(ctx context.Context, from uint64) (encoded, error) {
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
	asked := f.node.cfg.Clock.Now()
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
	answer.Waited = f.node.cfg.Clock.Now() - asked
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

// await waits until there are news, and a moment longer for more of them.
func (f *feed) await(ctx context.Context, news <-chan struct{}, more time.Duration) {
	late := make(chan struct{})
	timer := f.node.cfg.Clock.AfterFunc(followTime, func() { close(late) })
	defer timer.Stop()
	select {
	case <-news:
		pause(ctx, more)
	case <-late:
	case <-ctx.Done():
	}
}
