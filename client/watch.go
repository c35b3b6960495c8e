package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/wire"
)

// List returns a page of records in key order. The first page is linearizable, and
// each later page is at least as recent as the previous one.
func (c *Client) List(ctx context.Context, l tenure.Listing) (page tenure.Page, err error) {
	err = c.ask(ctx, "", wire.OpList, l, func(p []byte) error {
		page, err = wire.DecodePage(p)
		return err
	})
	return page, err
}

// ask asks one node after the other until one answers or ctx ends.
func (c *Client) ask(ctx context.Context, key string, op byte, request any, read func(answer []byte) error) error {
	return c.try(ctx, key, func(ctx context.Context, conn *wire.Conn, _ wire.Hello) error {
		return conn.AskFor(ctx, op, 0, request, read)
	})
}

// readTime is how long a node may take to answer a read before another is asked: one that
// is cut off from the leader waits for it as long as it may. After a timeout, an attempt may take
// twice as long, since a listing can.
const readTime = time.Second

// try makes a call at one node after the other until one answers or ctx ends.
func (c *Client) try(ctx context.Context, key string, call func(context.Context, *wire.Conn, wire.Hello) error) error {
	var cause error
	limit := readTime
	for attempt := 0; ; attempt++ {
		began := time.Now()
		err := c.once(ctx, limit, call)
		if time.Since(began) >= limit { // other failures say nothing about the time that the call needs
			limit = min(2*limit, readTime<<6)
		}
		if err == nil || errors.Is(err, tenure.ErrInvalid) {
			return err
		}
		if cause == nil || ctx.Err() == nil { // an interrupted attempt says nothing about the cause
			cause = err
		}
		if ended := c.router.BackOff(ctx, attempt); ended != nil {
			return &tenure.UnavailableError{Key: key, Reason: c.conns.Explain(cause.Error()), Err: ended}
		}
	}
}

// once makes a call at the node that is read from. If it fails, that is another one from
// then on.
func (c *Client) once(ctx context.Context, most time.Duration, call func(context.Context, *wire.Conn, wire.Hello) error) error {
	ctx, cancel := context.WithTimeout(ctx, most)
	defer cancel()
	c.mu.Lock()
	addr := c.at(c.reads)
	c.mu.Unlock()
	conn, node, err := c.conns.Get(ctx, addr)
	if err == nil {
		err = call(ctx, conn, node)
	}
	if err != nil && !errors.Is(err, tenure.ErrInvalid) {
		c.conns.Rotate(addr, conn)
		c.mu.Lock()
		defer c.mu.Unlock()
		c.moveOn(&c.reads, addr)
	}
	return err
}

// beginTime is how long a node may take to begin a watch.
const beginTime = 5 * time.Second

// Watch starts a watch on one of the nodes. If that node becomes unreachable, or has no
// leader while another node has one, the watch reports that it may have missed changes
// and continues on another node.
//
// Watch blocks for up to a few seconds until a node has started the watch. The error is
// an [*tenure.UnavailableError] or an [*tenure.InvalidError].
func (c *Client) Watch(o tenure.WatchOptions) (tenure.Watch, error) {
	w := &watch{client: c, options: o, heard: told{age: -1}}
	w.life, w.end = context.WithCancel(context.Background())
	ctx, cancel := context.WithTimeout(w.life, beginTime)
	defer cancel()
	if err := w.begin(ctx); err != nil {
		w.end()
		return nil, err
	}
	return w, nil
}

// A watch is served by one node at a time.
type watch struct {
	client  *Client
	options tenure.WatchOptions
	life    context.Context
	end     context.CancelFunc

	conn    *wire.Conn
	id      string // of the watch at that node, "" if it has to begin anew
	next    uint64 // the block to ask for
	cluster string // that the node belongs to
	seen    uint64 // changes up to this index of the cluster came before the watch, or were told
	blocks  []byte // further events, not yet decoded: there may be many
	events  []tenure.Event
	buffer  []tenure.Event // that events is a part of
	last    uint64         // index of the event that Next returned last

	late  time.Duration        // the age that the newest answer told, or -1
	blind int                  // how many answers in a row had no age and no events
	heard told                 // with all events and blocks
	told  atomic.Pointer[told] // with all that Next has returned; nil while there is more
}

// told is how old what a watch has told was when the clock read at; negative if
// that is not known.
type told struct{ at, age time.Duration }

// Age returns how old all that Next has returned may be.
func (w *watch) Age() time.Duration {
	t := w.told.Load()
	if t == nil || t.age < 0 {
		return -1
	}
	return w.client.cfg.Clock.Now() - t.at + t.age
}

func (w *watch) begin(ctx context.Context) error {
	return w.client.try(ctx, "", func(ctx context.Context, conn *wire.Conn, node wire.Hello) error {
		if node.ClusterID != w.cluster {
			w.cluster, w.seen = node.ClusterID, 0
		}
		return w.ask(ctx, conn)
	})
}

// ask asks a node for the next events, or to begin the watch.
func (w *watch) ask(ctx context.Context, conn *wire.Conn) error {
	request := wire.Follow{Options: w.options, ID: w.id, Next: w.next}
	clock := w.client.cfg.Clock
	asked := clock.Now()
	return conn.AskFor(ctx, wire.OpFollow, 0, request, func(p []byte) error {
		news, err := wire.DecodeFollowed(p)
		if err != nil {
			return err
		}
		if w.id == "" {
			w.seen = max(w.seen, news.Seen) // the node may be behind the one before
		}
		w.late = news.Age
		if w.id != "" && news.Age < 0 && len(news.Blocks) == 0 {
			w.blind++
		} else {
			w.blind = 0
		}
		w.conn, w.id, w.next = conn, news.ID, news.Next
		if news.Age >= 0 || w.heard.age < 0 {
			w.heard = told{min(asked+news.Waited, clock.Now()), news.Age}
		}
		w.blocks = news.Blocks
		if w.pending() {
			w.told.Store(nil)
		} else {
			w.told.Store(&told{w.heard.at, w.heard.age})
		}
		return nil
	})
}

// Next returns the next event.
func (w *watch) Next(ctx context.Context) (tenure.Event, error) {
	for !w.pending() || w.life.Err() != nil {
		if err := w.fetch(ctx); err != nil {
			return tenure.Event{}, err
		}
	}
	e := w.events[0]
	w.events, w.last, w.seen = w.events[1:], e.Index, max(w.seen, e.Index)
	return e, nil
}

// pending reports whether there is an event that need not be fetched.
func (w *watch) pending() bool {
	for len(w.events) == 0 && len(w.blocks) > 0 {
		var err error
		if w.buffer, w.blocks, err = wire.DecodeEvents(w.buffer[:0], w.blocks); err != nil {
			w.blocks, w.id, w.heard.age = nil, "", -1 // as if the node had gone
			return false
		}
		w.events = slices.DeleteFunc(w.buffer, func(e tenure.Event) bool {
			return e.Index != 0 && e.Index <= w.seen && e.Kind != tenure.EventMissed
		})
	}
	return len(w.events) > 0
}

// fetch gets events, or none after a while.
func (w *watch) fetch(ctx context.Context) error {
	w.told.Store(&told{w.heard.at, w.heard.age}) // all was returned
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(w.life, cancel)()
	defer context.AfterFunc(w.client.life, cancel)()
	if w.id == "" || w.outdated(ctx) {
		w.id, w.options.Resume, w.options.After, w.next = "", false, 0, 0
		w.events = []tenure.Event{{Kind: tenure.EventMissed}}
		if err := w.begin(ctx); err != nil {
			w.events = nil
			return w.ended(err)
		}
		w.events[0].Index = w.seen
		return nil
	}
	err := w.ask(ctx, w.conn)
	if ctx.Err() != nil && err != nil {
		return w.ended(ctx.Err()) // the next call asks for the same
	}
	if err != nil {
		w.id = ""
	}
	return nil
}

// mostAge is how old a node may say that its view is before a watch looks for another one.
// One that was cut off since its start has none, and tells nothing; a busy one may say so once.
const (
	mostAge   = 5 * time.Second
	mostBlind = 5 // answers
)

var errOutdated = errors.New("the node has had no recent contact with a leader")

// outdated reports whether the node of the watch has an old view and the one that is read
// from a newer one. Where no node has, because nobody leads, the watch misses nothing.
func (w *watch) outdated(ctx context.Context) bool {
	if w.late <= mostAge && w.blind < mostBlind {
		return false
	}
	other := watch{client: w.client, options: w.options, heard: told{age: -1}}
	other.options.Resume, other.options.After, other.options.Expiry = false, 0, "" // only the age counts
	return w.client.once(ctx, readTime, func(ctx context.Context, conn *wire.Conn, _ wire.Hello) error {
		err := other.ask(ctx, conn)
		// One that has just started has no view yet, and where nobody leads one is hardly newer than another.
		if err == nil && (other.late < 0 || other.late > mostAge/2) {
			return errOutdated
		}
		return err
	}) == nil
}

// ended returns why Next ends: that the watch or the client was closed, or err.
func (w *watch) ended(err error) error {
	if w.life.Err() != nil || w.client.life.Err() != nil {
		return &tenure.UnavailableError{Reason: "the watch is closed", Err: fmt.Errorf("%w: %w", tenure.ErrStopped, errClosed)}
	}
	return err
}

// More reports whether the entry of the last event made more changes.
func (w *watch) More() bool { return len(w.events) > 0 && w.last > 0 && w.events[0].Index == w.last }

// Close ends the watch.
func (w *watch) Close() { w.end() }
