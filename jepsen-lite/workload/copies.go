package workload

import (
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"example.com/tenure/holder"
	"example.com/tenure/jepsen-lite/history"
)

var (
	errSealed  = errors.New("the epoch is sealed: a later one has been recovered")
	errForeign = errors.New("a copy or a seal above the own epoch")
)

// copies implements fenced storage on the arena's copies, for one tenure. The process can be
// paused at every step.
type copies struct {
	*Process
	rng *rand.Rand // chooses each step's duration
}

// step simulates the latency of one storage operation.
func (c copies) step() error {
	if !c.sleep(between(c.rng, 200*time.Microsecond, 4*time.Millisecond)) {
		return errDead
	}
	return nil
}

// at passes a point at which a fault can be injected, and then waits for one step.
func (c copies) at(point Point) error {
	if !c.cfg.Pass(point) {
		return errDead
	}
	return c.step()
}

// succeed takes over from earlier tenures: it seals, reads and publishes. It returns the epoch
// and the values of the copy that it read. The epoch is 0 if there was none.
func (c copies) succeed(l *holder.Lease) (from uint64, values history.Set, err error) {
	if err := c.at(Acquired); err != nil {
		return 0, nil, err
	}
	if seal := c.cfg.Copies(Command{F: Seal, Key: l.Key(), Epoch: l.Epoch()}); seal.Sealed > l.Epoch() {
		return 0, nil, errForeign
	}
	if err := c.at(Sealed); err != nil {
		return 0, nil, err
	}
	from, values, err = c.newest(l)
	if err != nil {
		return 0, nil, err
	}
	if err := c.at(Copied); err != nil {
		return 0, nil, err
	}
	c.cfg.Copies(Command{F: Publish, Key: l.Key(), Epoch: l.Epoch(), Values: values})
	return from, values, nil
}

// erase empties the key under the lease's epoch, and then removes the older copies.
func (c copies) erase(l *holder.Lease) error {
	if err := c.at(Acquired); err != nil {
		return err
	}
	if seal := c.cfg.Copies(Command{F: sealEmpty, Key: l.Key(), Epoch: l.Epoch()}); seal.Sealed > l.Epoch() {
		return errForeign
	}
	if err := c.at(Sealed); err != nil {
		return err
	}
	c.cfg.Copies(Command{F: purge, Key: l.Key(), Epoch: l.Epoch()})
	return nil
}

// newest returns the newest live copy and its epoch, 0 for none.
func (c copies) newest(l *holder.Lease) (uint64, history.Set, error) {
	var found uint64
	for _, epoch := range c.cfg.Copies(Command{F: List, Key: l.Key()}).Epochs {
		if epoch > l.Epoch() {
			return 0, nil, errForeign
		}
		if l.Live(epoch) {
			found = max(found, epoch)
		}
	}
	if found == 0 {
		return 0, nil, nil
	}
	return found, c.cfg.Copies(Command{F: Read, Key: l.Key(), Epoch: found}).Values, nil
}

// put writes to the lease's copy, and then checks and returns the seal.
func (c copies) put(l *holder.Lease, value uint64) (sealed uint64, err error) {
	if err := c.at(BeforeWrite); err != nil {
		return 0, err
	}
	c.cfg.Copies(Command{F: Write, Key: l.Key(), Epoch: l.Epoch(), Value: value})
	if err := c.at(AfterWrite); err != nil {
		return 0, err
	}
	sealed = c.cfg.Copies(Command{F: Look, Key: l.Key()}).Sealed
	if sealed > l.Epoch() {
		return sealed, errSealed
	}
	return sealed, nil
}

// read returns the values in the lease's own copy.
func (c copies) read(l *holder.Lease) (history.Set, error) {
	return c.cfg.Copies(Command{F: Read, Key: l.Key(), Epoch: l.Epoch()}).Values, c.step()
}

// A Command is one atomic operation on the durable copies of a key.
type Command struct {
	F      string      `json:"f"` // one of the constants below
	Key    string      `json:"key"`
	Epoch  uint64      `json:"epoch,omitempty"`
	Value  uint64      `json:"value,omitempty"`
	Values history.Set `json:"values,omitempty"`
}

// The operations of a [Command].
const (
	Next    = "next"    // returns a value that has not been written yet
	Seal    = "seal"    // raises the seal to at least Epoch, and returns it
	Look    = "look"    // returns the seal
	List    = "list"    // returns the epochs of all copies
	Read    = "read"    // returns the values in the copy of Epoch
	Write   = "write"   // adds Value to the copy of Epoch
	Publish = "publish" // makes Values the copy of Epoch

	sealEmpty = "seal-empty" // Seal, and if that raises the seal, publishes an empty copy in the same step
	purge     = "purge"      // removes the copies below Epoch
)

// An Answer is the result of a [Command].
type Answer struct {
	Value  uint64      `json:"value,omitempty"`
	Values history.Set `json:"values,omitempty"`
	Epochs []uint64    `json:"epochs,omitempty"`
	Sealed uint64      `json:"sealed,omitempty"`
}

// Registers simulates fenced storage in memory. For each key, it keeps a seal and one set of
// values per epoch.
type Registers struct {
	mu   sync.Mutex
	keys map[string]*register
}

type register struct {
	copies map[uint64]history.Set
	sealed uint64
	values uint64 // how many values Next has returned
}

// NewRegisters returns registers without any copy.
func NewRegisters() *Registers { return &Registers{keys: make(map[string]*register)} }

// Do executes a command.
func (r *Registers) Do(c Command) Answer {
	r.mu.Lock()
	defer r.mu.Unlock()
	of := r.keys[c.Key]
	if of == nil {
		of = &register{copies: make(map[uint64]history.Set)}
		r.keys[c.Key] = of
	}
	return of.do(c)
}

func (r *register) do(c Command) (a Answer) {
	switch c.F {
	case Next:
		r.values++
		a.Value = r.values
	case Seal:
		r.sealed = max(r.sealed, c.Epoch)
		a.Sealed = r.sealed
	case sealEmpty:
		if c.Epoch > r.sealed {
			r.sealed, r.copies[c.Epoch] = c.Epoch, nil
		}
		a.Sealed = r.sealed
	case purge:
		maps.DeleteFunc(r.copies, func(epoch uint64, _ history.Set) bool { return epoch < c.Epoch })
	case Look:
		a.Sealed = r.sealed
	case List:
		for epoch := range r.copies {
			a.Epochs = append(a.Epochs, epoch)
		}
		slices.Sort(a.Epochs)
	case Read:
		a.Values = r.copies[c.Epoch]
	case Write:
		r.copies[c.Epoch] = r.copies[c.Epoch].With(c.Value)
	case Publish:
		r.copies[c.Epoch] = c.Values
	}
	return a
}
