package client

import (
	"context"
	"errors"
	"strings"
	"sync"

	"example.com/tenure"
)

// A copied is the copy that a client keeps of the records which it follows.
type copied struct {
	running sync.WaitGroup

	mu      sync.RWMutex
	records map[string]followed
	heard   told
}

// A followed is a record, and whether its tenure was said to have expired.
type followed struct {
	owner   string
	epoch   uint64
	held    bool
	expired bool
}

// Owner looks a key up in the client's local copy, without I/O. A key outside
// Config.Follow has no owner and an unknown Age.
func (c *Client) Owner(key string) tenure.Ownership {
	if c.cfg.Follow == "" || !strings.HasPrefix(key, c.cfg.Follow) {
		return tenure.Ownership{Age: -1}
	}
	c.copy.mu.RLock()
	defer c.copy.mu.RUnlock()
	r := c.copy.records[key]
	o := tenure.Ownership{Epoch: r.epoch, Held: r.held, Expired: r.expired, Age: -1}
	if r.held {
		o.Owner = r.owner
	}
	if c.copy.records != nil && c.copy.heard.age >= 0 {
		o.Age = c.cfg.Clock.Now() - c.copy.heard.at + c.copy.heard.age
	}
	return o
}

// follow keeps the copy until the client is closed.
func (c *Client) follow() {
	for attempt := 0; c.life.Err() == nil; attempt++ {
		if err := c.keepCopy(); err != nil {
			_ = c.router.BackOff(c.life, attempt)
		}
	}
}

// keepCopy lists the records and takes in their changes, until it misses some. The
// old copy is there, and grows older, until the new one is complete.
func (c *Client) keepCopy() error {
	begun, err := c.Watch(tenure.WatchOptions{Prefix: c.cfg.Follow, Expiry: c.cfg.Follow})
	if err != nil {
		return err
	}
	w := begun.(*watch)
	defer w.Close()
	records := make(map[string]followed)
	for cursor, more := "", true; more; more = cursor != "" {
		page, err := c.List(c.life, tenure.Listing{Prefix: c.cfg.Follow, Limit: tenure.MaxListing, Cursor: cursor})
		if err != nil {
			return err
		}
		for i := range page.Views {
			r := &page.Views[i].Record
			records[r.Key] = followed{owner: r.Owner, epoch: r.Epoch, held: r.Held} // the watch tells what has expired
		}
		cursor = page.Cursor
	}
	c.copy.mu.Lock()
	// The listing is newer than where the watch began, but changes of before it may be
	// still to come, and be undone only by later ones.
	c.copy.records, c.copy.heard = records, w.heard
	c.copy.mu.Unlock()
	c.conns.CopyChanged()
	for {
		if err := c.takeIn(w); err != nil {
			return err
		}
		if err := w.fetch(c.life); err != nil {
			return err
		}
	}
}

var errMissed = errors.New("the watch missed changes")

// takeIn takes in all that the watch has got, and how new that is.
func (c *Client) takeIn(w *watch) error {
	if w.pending() {
		defer c.conns.CopyChanged()
	}
	c.copy.mu.Lock()
	defer c.copy.mu.Unlock()
	for w.pending() {
		e, err := w.Next(context.Background()) // it doesn't wait
		if err != nil {
			return err
		}
		if e.Kind == tenure.EventMissed {
			return errMissed
		}
		r, before := &e.Record, c.copy.records[e.Record.Key]
		switch {
		case r.Epoch < before.epoch: // of before the listing
		case !r.Held && r.Epoch <= r.ForgottenAtEpoch: // nothing is left of it
			delete(c.copy.records, r.Key)
		default:
			c.copy.records[r.Key] = followed{owner: r.Owner, epoch: r.Epoch, held: r.Held, expired: e.Kind == tenure.EventExpired}
		}
	}
	if w.heard.age >= 0 && w.heard.at > c.copy.heard.at {
		c.copy.heard = w.heard
	}
	return nil
}
