package machine

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/fsm"
)

// Who waits for the same page shares it, and nobody gets one that was begun before he asked.
func TestListingsAreShared(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReplica(t)
		r.apply(1, acquire("a", time.Minute))
		r.lists.turns <- struct{}{} // another listing is made
		l := tenure.Listing{Limit: 10}
		gaveUp, cancel := context.WithCancel(t.Context())
		pages := make(chan tenure.Page, 3)
		list := func(ctx context.Context, fails bool) {
			go func() {
				page, err := r.List(ctx, l)
				if (err != nil) != fails {
					t.Errorf("%v; want an error: %t", err, fails)
				}
				pages <- page
			}()
			synctest.Wait()
		}
		list(gaveUp, true) // the one who was to make it
		list(t.Context(), false)
		list(t.Context(), false)
		if len(r.lists.await) != 1 {
			t.Errorf("%d pages are to be made for three who want the same", len(r.lists.await))
		}
		cancel()
		synctest.Wait()
		r.apply(1, acquire("b", time.Minute))
		<-r.lists.turns
		synctest.Wait()
		<-pages
		one, other := <-pages, <-pages
		if len(one.Views) != 2 || !slices.Equal(one.Views, other.Views) || &one.Views[0] == &other.Views[0] {
			t.Errorf("%+v and %+v; want two records, for each his own", one, other)
		}
		if len(r.lists.await) != 0 {
			t.Error("a page that was made is kept")
		}
	})
}

// Each of those who shared a page may change his. It takes the race detector to see it.
func TestSharedPageIsEachCallersOwn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReplica(t)
		r.apply(1, acquire("a", time.Minute))
		r.apply(2, acquire("b", time.Minute))
		r.lists.turns <- struct{}{} // another listing is made
		var all sync.WaitGroup
		for range 4 {
			all.Go(func() {
				page, err := r.List(t.Context(), tenure.Listing{Limit: 10})
				if err != nil || len(page.Views) != 2 || page.Views[0].Record.Key != "a" {
					t.Errorf("%+v, %v", page, err)
				}
				slices.Reverse(page.Views)
			})
		}
		synctest.Wait()
		<-r.lists.turns
		all.Wait()
	})
}

// An interrupted context has something done whenever it is asked whether it has ended.
type interrupted struct {
	context.Context
	meanwhile func()
}

func (i interrupted) Err() error {
	i.meanwhile()
	return i.Context.Err()
}

// A listing of many records lets entries be applied before it is done, and shows a lock that
// goes from one owner to the next meanwhile, also if more happens than the ring keeps.
func TestLongListingLetsOthersIn(t *testing.T) {
	for _, more := range []int{0, 100} {
		t.Run(fmt.Sprint(more, " other changes"), func(t *testing.T) { listWhileALockMoves(t, more) })
	}
}

func listWhileALockMoves(t *testing.T, more int) {
	r := newReplica(t)
	lock := func(key, owner string) fsm.Command {
		return fsm.Command{Kind: fsm.Acquire, Key: key, Owner: owner, RequestID: "1", TTL: time.Minute, OneOff: true}
	}
	end := func(key, owner string) fsm.Command {
		return fsm.Command{Kind: fsm.Release, Key: key, Owner: owner, Epoch: r.View(key).Record.Epoch}
	}
	commands := []fsm.Command{lock("first", "a")}
	for i := range 3 * scanSlots {
		commands = append(commands, acquire(fmt.Sprint(i), time.Minute))
	}
	r.apply(1, append(commands, lock("lock", "a"))...)
	others := 0
	page, err := r.List(interrupted{t.Context(), func() {
		if others++; others == 1 {
			r.apply(1, end("first", "a")) // the lock's next place
			r.apply(1, end("lock", "a"), lock("lock", "b"))
			for i := range more {
				r.apply(1, lock(fmt.Sprint("other", i), "a"))
			}
		}
	}}, tenure.Listing{Prefix: "lock", Limit: 10})
	if err != nil || len(page.Views) != 1 || page.Views[0].Record.Owner != "b" {
		t.Errorf("%+v, %v; want the lock", page.Views, err)
	}
	if others < 2 {
		t.Errorf("entries could be applied %d times during a listing of %d records", others, len(commands))
	}
}
