package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"sync"

	"example.com/tenure/durable"
	"example.com/tenure/holder"
)

// A shop opens the carts that this replica owns.
type shop struct {
	store *durable.Store
	known sync.Map // *cart by name, only with -stale-reads
}

// A cart is open for the duration of one lease.
type cart struct {
	epoch uint64
	log   *durable.Log

	mu    sync.Mutex
	items string
}

// open loads a cart. The store locks out former owners before it reads the items.
func (s *shop) open(ctx context.Context, name string, lease *holder.Lease) (c *cart, err error) {
	c = &cart{epoch: lease.Epoch()}
	key, err := s.logKey(ctx, name, lease, c) // a copy of this program uses name as the key
	if err != nil {
		return nil, err
	}
	c.log, err = s.store.Open(ctx, key, lease, durable.Options{Create: true, Apply: c.apply})
	if err == nil && *staleReads {
		s.known.Store(name, c)
		go func() {
			<-lease.Done()
			s.known.CompareAndDelete(name, c)
		}()
	}
	return c, err
}

// shortcut is the bug of -stale-reads. It looks safe, because a cart is dropped when its lease is
// done. But a partitioned replica learns that only after another one has taken over.
func (s *shop) shortcut(checked http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if c, ok := s.known.Load(r.PathValue("cart")); ok {
			_ = list(w, r, c.(*cart)) // the client may have left
			return
		}
		checked.ServeHTTP(w, r)
	}
}

func (c *cart) close() error { return c.log.Close() }

func (c *cart) apply(_ uint64, item []byte) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.items += url.PathEscape(string(item)) + "\n"
	return nil
}

func add(w http.ResponseWriter, r *http.Request, c *cart) error {
	if _, err := c.log.Append(r.Context(), []byte(r.PathValue("item"))); err != nil {
		return err // the fleet reopens the cart if its log has failed
	}
	return c.respond(w, "added\n")
}

func list(w http.ResponseWriter, _ *http.Request, c *cart) error {
	c.mu.Lock()
	items := c.items
	c.mu.Unlock()
	return c.respond(w, items)
}

func (c *cart) respond(w http.ResponseWriter, text string) error {
	w.Header().Set("Tenure-Epoch", fmt.Sprint(c.epoch)) // for jepsen-lite
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	_, err := io.WriteString(w, text)
	return err
}
