package waiting

import (
	"context"
	"sync"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/task"
)

const (
	// readPause is the pause between two reads of a lookout. A brief move causes none before it ends.
	readPause = 500 * time.Millisecond
	// readTimeout lets a client try a second node.
	readTimeout = 2 * time.Second
)

// A Lookout finds out whether a tenant can get a new owner: the cluster must have a leader, and an
// unreachable owner must have stopped renewing. A watch reports neither fact in time, so the lookout
// reads the owner's member key for as long as requests keep asking. Its results only decide how long
// requests wait. Set the exported fields before first use.
type Lookout struct {
	Work    *task.Group
	List    func(context.Context, tenure.Listing) (tenure.Page, error) // needs a leader
	Members string                                                     // the prefix of all member keys

	mu         sync.Mutex
	leaderSeen time.Time
	owners     map[string]*sighting
}

// A sighting is what a lookout knows of one owner.
type sighting struct {
	asked   time.Time // when a request last asked
	read    time.Time // when the last successful read was sent
	index   uint64    // the highest grant index of the owner's member keys
	renewed time.Time // the owner has renewed after this time
}

// Check returns when the cluster last responded, and a time after which the owner has renewed its member key.
// A time that is not known yet is zero. With an empty owner, only the first result has a meaning.
func (l *Lookout) Check(owner string) (leaderSeen, renewed time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := l.owners[owner]
	if s == nil {
		if l.owners == nil {
			l.owners = make(map[string]*sighting)
		}
		s = new(sighting)
		l.owners[owner] = s
		go l.follow(owner, s)
	}
	s.asked = time.Now()
	return l.leaderSeen, s.renewed
}

// follow reads until no request waits any more. A waiting request asks at least once per Patience.
func (l *Lookout) follow(owner string, s *sighting) {
	for wanted := true; wanted; {
		task.Sleep(l.Work.Life, readPause)
		l.read(owner, s)
		l.mu.Lock()
		wanted = l.Work.Life.Err() == nil && time.Since(s.asked) <= l.Work.Patience+readPause
		if !wanted {
			delete(l.owners, owner)
		}
		l.mu.Unlock()
	}
}

func (l *Lookout) read(owner string, s *sighting) {
	ctx, cancel := context.WithTimeout(l.Work.Life, readTimeout)
	defer cancel()
	sent := time.Now()
	page, err := l.List(ctx, tenure.Listing{Prefix: l.Members + owner + "?"})
	if err != nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.leaderSeen = time.Now()
	// The key's remaining time would not do: a node that has just joined counts it from its own start.
	for _, key := range page.Views {
		if key.Index > s.index {
			s.index = key.Index
			s.renewed = s.read
		}
	}
	s.read = sent
}
