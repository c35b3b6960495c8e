package process

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
	"example.com/tenure/jepsen-lite/workload"
)

// A setup is a child's configuration, and the first order that it receives.
type setup struct {
	Name  string            `json:"name"`           // a node's or a replica's
	Run   int               `json:"run"`            // counts the host's processes, from 1
	Start time.Duration     `json:"start"`          // of the run, on the common clock
	IDs   uint64            `json:"ids"`            // the start of this process's range of operation IDs
	Dir   string            `json:"dir,omitempty"`  // a node's data directory
	Addr  string            `json:"addr,omitempty"` // a node's advertised address
	Twin  bool              `json:"twin,omitempty"` // it has the name of a node that runs already
	Dials map[string]string `json:"dials"`          // the relay of each node's address
	Rate  float64           `json:"rate"`           // the initial rate of its clock
	Calm  time.Duration     `json:"calm"`           // the time after which no fault is injected
	Plan  *plan.Plan        `json:"plan"`
}

// An order is a message from the arena to a child. One of the fields is set.
type order struct {
	Setup    *setup     `json:"setup,omitempty"`
	Answer   *answer    `json:"answer,omitempty"`   // to a command on the durable copies
	Stops    *stops     `json:"stops,omitempty"`    // replaces the points at which it pauses
	Rate     *rateOrder `json:"rate,omitempty"`     // sets its clock's rate
	Transfer bool       `json:"transfer,omitempty"` // makes a node the leader
	Log      string     `json:"log,omitempty"`      // "shut" blocks its log output, and "open" unblocks it
	Close    bool       `json:"close,omitempty"`    // starts a graceful shutdown
}

type answer struct {
	ID     uint64          `json:"id"`
	Answer workload.Answer `json:"answer"`
}

// Stops are points at which a process stops itself, once at each.
type stops struct {
	Points []workload.Point `json:"points"`
}

// A word is a message from a child to the arena. One of the fields is set.
type word struct {
	Event   *history.Event `json:"event,omitempty"`
	Command *command       `json:"command,omitempty"` // on the durable copies
	Listens string         `json:"listens,omitempty"` // a node's real address
	Serves  string         `json:"serves,omitempty"`  // a replica's real HTTP address
	Open    bool           `json:"open,omitempty"`    // it has started
	Owner   string         `json:"owner,omitempty"`   // with Open, a replica's owner name
	Ready   bool           `json:"ready,omitempty"`   // a node is a member of a cluster that works
	Status  *status        `json:"status,omitempty"`  // of a node
	Storing *storing       `json:"storing,omitempty"` // entries that a node is about to store
	Rate    *ratio         `json:"rate,omitempty"`    // the measured rate of its clock
	StopsAt workload.Point `json:"stopsAt,omitempty"` // it stops itself now
	GoesOn  bool           `json:"goesOn,omitempty"`  // it has resumed after StopsAt
	Failed  string         `json:"failed,omitempty"`  // a fatal error
	Left    *left          `json:"left,omitempty"`    // the last message, after a graceful shutdown
}

type command struct {
	ID      uint64           `json:"id"`
	Command workload.Command `json:"command"`
}

// storing reports when a node began to store entries.
type storing struct {
	At      time.Duration `json:"at"` // since the start of the run
	Entries []entryID     `json:"entries"`
}

// An entryID names one entry: no two of one term have the same index.
type entryID struct{ Index, Term uint64 }

// A status is a node's own view of its role and progress.
type status struct {
	Cluster string `json:"cluster,omitempty"`
	Leads   bool   `json:"leads,omitempty"`
	Term    uint64 `json:"term,omitempty"`
	Commit  uint64 `json:"commit,omitempty"`
}

// left counts the goroutines and descriptors that a process has leaked by the end of its
// shutdown.
type left struct {
	Goroutines  int      `json:"goroutines"`
	Stacks      string   `json:"stacks,omitempty"` // of the goroutines
	Descriptors int      `json:"descriptors"`
	Open        []string `json:"open,omitempty"` // the targets of the descriptors
}

// A speaker writes each message as one line in one write, so a kill leaves the earlier messages
// complete.
type speaker struct {
	mu  sync.Mutex
	out io.Writer
}

func (s *speaker) say(message any) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.sayLocked(message)
}

func (s *speaker) sayLocked(message any) error {
	b, err := json.Marshal(message)
	if err != nil {
		return err
	}
	_, err = s.out.Write(append(b, '\n'))
	return err
}

// listen calls f for each message until the end of the input. It ignores a message that its
// writer's exit has cut off.
func listen[M any](in io.Reader, f func(M)) error {
	r := bufio.NewReaderSize(in, 64<<10)
	for {
		line, err := r.ReadBytes('\n')
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		var m M
		if err := json.Unmarshal(line, &m); err != nil {
			return fmt.Errorf("message %q: %w", line, err)
		}
		f(m)
	}
}
