package machine

import (
	"context"
	"fmt"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/fsm"
)

// An interrupted context has something done whenever it is asked whether it has ended.
type interrupted struct {
	context.Context
	meanwhile func()
}

func (i interrupted) Err() error {
	i.meanwhile()
	return i.Context.Err()
}

// A long listing lets entries be applied between its parts. It finds a key that moves
// to another slot meanwhile, and never restarts, even if the watch ring overruns.
func TestLongListingLetsOthersIn(t *testing.T) {
	r := newReplica(t)
	lock := func(key, owner string) fsm.Command {
		return fsm.Command{Kind: fsm.Acquire, Key: key, Owner: owner, RequestID: "1", TTL: time.Minute, OneOff: true}
	}
	end := func(key, owner string) fsm.Command {
		return fsm.Command{Kind: fsm.Release, Key: key, Owner: owner, Epoch: r.View(key).Record.Epoch}
	}
	commands := []fsm.Command{lock("first", "other")}
	for i := range 3 * scanSlots {
		commands = append(commands, acquire(fmt.Sprint(i), time.Minute))
	}
	r.apply(1, append(commands, lock("lock", "rare"))...)
	pauses := 0
	page, err := r.List(interrupted{t.Context(), func() {
		if pauses++; pauses > 3 {
			t.Fatal("the listing restarted")
		}
		r.apply(1, end("first", "other")) // frees the lock's next slot
		r.apply(1, end("lock", "rare"), lock("lock", "rare"))
		for i := range 100 {
			r.apply(1, lock(fmt.Sprint("other", pauses, i), "other"))
		}
	}}, tenure.Listing{Owner: "rare", Limit: 10})
	if err != nil || len(page.Views) != 1 || pauses != 3 {
		t.Errorf("%+v, %v after %d pauses; want the lock after 3", page.Views, err, pauses)
	}
}
