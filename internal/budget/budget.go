// Package budget bounds the memory that a node spends on requests from outside.
// Everybody has a share of his own, so that whoever asks for little is served
// however much the others ask for, and a larger one for what he has to keep up.
//
//	b := budget.New(64<<10, 32<<20)
//	a := b.Open() // one for each connection
//	defer a.Close()
//	if err := a.Take(n); err != nil { ... } // refuse the request
package budget

import (
	"fmt"
	"sync"
)

// A Budget is a share for each account and a pool for what exceeds it. It can be
// used concurrently.
type Budget struct {
	share, pool int

	mu       sync.Mutex
	pooled   int // of the pool, in use
	reserves map[string]reserve
}

// A reserve is what an account has of a share for something that has a name.
type reserve struct {
	of    *Account
	bytes int
}

// New returns a budget: each account always has its share of so many bytes, and
// beyond that takes from a pool that it has in common with all others. A nil
// Budget has no bounds.
func New(share, pool int) *Budget { return &Budget{share: share, pool: pool} }

// An Account is what one connection or request uses of a budget.
type Account struct {
	of *Budget

	// Under the budget's lock:
	used  int
	share int
	names map[string]struct{} // of its reserves, and of those that have gone over
}

// Open returns an account that uses nothing. Close gives back what it uses.
func (b *Budget) Open() *Account {
	if b == nil {
		return nil
	}
	return &Account{of: b, share: b.share}
}

// Take takes n bytes, or says why not: then nothing was taken.
func (a *Account) Take(n int) error {
	if a == nil {
		return nil
	}
	a.of.mu.Lock()
	defer a.of.mu.Unlock()
	more := a.excess(a.used+n) - a.excess(a.used)
	if more > 0 && a.of.pooled+more > a.of.pool {
		return fmt.Errorf("requests above %d KiB may use at most %d KiB together: send smaller requests or retry later", a.of.share>>10, a.of.pool>>10)
	}
	a.of.pooled += more
	a.used += n
	return nil
}

// Reserve makes the account's share larger by n bytes, for something that has a
// name. What is named counts once: it goes over from the account that had it
// before, unless that uses it and the pool has no room for what it does.
func (a *Account) Reserve(name string, n int) {
	if a == nil {
		return
	}
	a.of.mu.Lock()
	defer a.of.mu.Unlock()
	had := a.of.reserves[name]
	switch {
	case had.of == nil && n == 0:
		return
	case had.of == a: // at once, or what it uses would have to find room in the pool
		if !a.widen(n - had.bytes) {
			return
		}
	case had.of != nil && !had.of.widen(-had.bytes):
		return
	default:
		a.widen(n)
	}
	if a.of.reserves == nil {
		a.of.reserves = make(map[string]reserve)
	}
	if a.names == nil {
		a.names = make(map[string]struct{})
	}
	a.names[name] = struct{}{}
	a.of.reserves[name] = reserve{a, n}
}

// widen changes the account's share, unless the pool has no room for what that
// would leave to it.
func (a *Account) widen(by int) bool {
	more := max(a.used-a.share-by, 0) - a.excess(a.used)
	if more > 0 && a.of.pooled+more > a.of.pool {
		return false
	}
	a.share += by
	a.of.pooled += more
	return true
}

// Give gives back n bytes that were taken.
func (a *Account) Give(n int) {
	if a == nil {
		return
	}
	a.of.mu.Lock()
	defer a.of.mu.Unlock()
	a.give(n)
}

// Close gives back all that the account has.
func (a *Account) Close() {
	if a == nil {
		return
	}
	a.of.mu.Lock()
	defer a.of.mu.Unlock()
	a.give(a.used)
	for name := range a.names {
		if r := a.of.reserves[name]; r.of == a {
			a.widen(-r.bytes)
			delete(a.of.reserves, name)
		}
	}
	a.names = nil
}

func (a *Account) give(n int) {
	if n < 0 || n > a.used {
		panic(fmt.Sprintf("budget: %d bytes given back of %d", n, a.used))
	}
	a.of.pooled -= a.excess(a.used) - a.excess(a.used-n)
	a.used -= n
}

// excess is how much of so many bytes is beyond the share.
func (a *Account) excess(used int) int { return max(used-a.share, 0) }
