package fleet

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"

	"example.com/tenure/jepsen-lite/child"
	"example.com/tenure/jepsen-lite/plan"
	"example.com/tenure/jepsen-lite/relay"
)

// ErrRefused marks, as an error that wraps it, a write that was surely not done
// and never will be: it was refused before anybody tried. Every other error of
// a write leaves open whether it was done.
var ErrRefused = errors.New("refused")

// An Adapter lets the harness drive somebody's fleet. What the fleet can't do
// is answered with an error that wraps [errors.ErrUnsupported], always: it
// switches off the faults and the checkers that need it.
//
// Its methods are called concurrently for different replicas, and Write and
// Read also for the same one, under faults as well. They must return soon after
// ctx ends.
type Adapter interface {
	// Start starts a replica, the first time or again after a Kill, on what
	// it had on its disk. It need not wait until the replica serves.
	Start(ctx context.Context, r Replica) error
	// Kill ends a replica without a clean shutdown, as kill -9 does, and returns
	// when nothing of it runs any more. It may be paused. At the end of a run
	// all are killed. An error says that it could not be ended, or that it had
	// ended by itself.
	Kill(ctx context.Context, r Replica) error
	// Pause lets a replica stand still between two of its instructions, as
	// SIGSTOP does, until Resume. Its clock goes on.
	Pause(ctx context.Context, r Replica) error
	Resume(ctx context.Context, r Replica) error

	// Write asks a replica, as a client of the fleet would, to add a value to
	// those of a key. Each value is written once. nil acknowledges it: it is
	// there for good, whatever happens. An error that wraps ErrRefused says
	// that it is not there and never will be, any other that nobody knows.
	Write(ctx context.Context, r Replica, key string, value uint64) (Ack, error)
	// Read asks a replica, as a client would, for all values of a key. It is
	// to have all that were acknowledged before it was called.
	Read(ctx context.Context, r Replica, key string) (Values, error)
}

// An Ack says who acknowledged a write.
type Ack struct {
	// Epoch is that of the owner's tenure of the key, its fencing token. Zero
	// if the fleet does not tell: then nobody looks for a second owner.
	Epoch uint64
	// Owner is the replica that owned the key in that tenure. Empty if the
	// fleet does not tell.
	Owner string
}

// Values are what a read found.
type Values struct {
	Ack
	// Values may come in any order; one that is there twice comes twice.
	Values []uint64
}

// A Replica is one of the fleet as it has to be started.
type Replica struct {
	Name   string // r1, r2, ...
	Dir    string // its own folder, there from the start, and the same after a restart
	Shared string // a folder that all replicas of the fleet share
	Log    string // a file for what it has to say, over all of its incarnations

	// Listen is where it has to listen: as many HOST:PORT as the run asks for.
	Listen []string
	// Peers are all replicas, this one included.
	Peers []Peer
	// Relays has the address that this replica must dial for each server in the
	// configuration's Relays.
	Relays map[string]string
}

// A Peer is a replica of the fleet as another one sees it.
type Peer struct {
	Name string
	// Listen is where the peer listens: its public addresses, the same for
	// all who look at it.
	Listen []string
	// Dial is where this replica, and no other, has to dial to reach the peer,
	// for each address of Listen: a relay, at which faults strike. Of the
	// replica itself it is the same as Listen.
	Dial []string
}

// Processes are replicas that are processes of this host. An adapter that
// embeds it has Start, Kill, Pause and Resume, and lacks Write and Read. The
// zero value with a Command is ready. A process is struck together with its own
// children, unless they leave its process group; on Linux it dies with the
// harness, however that ends.
type Processes struct {
	// Command makes the command that runs a replica, a new one each time.
	// Without an output of its own it writes to the replica's Log.
	Command func(r Replica) *exec.Cmd

	mu      sync.Mutex
	running map[string]*child.Child
}

// Start starts the process of a replica, which must not run.
func (p *Processes) Start(_ context.Context, r Replica) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.running[r.Name] != nil {
		return fmt.Errorf("%s is already running", r.Name)
	}
	cmd := p.Command(r)
	if cmd.Stdout == nil && cmd.Stderr == nil {
		log, err := os.OpenFile(r.Log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
		if err != nil {
			return fmt.Errorf("log of %s: %w", r.Name, err)
		}
		defer log.Close() // the process has its own
		cmd.Stdout, cmd.Stderr = log, log
	}
	started, err := child.Start(cmd)
	if err != nil {
		return err
	}
	if p.running == nil {
		p.running = make(map[string]*child.Child)
	}
	p.running[r.Name] = started
	return nil
}

// Kill ends the process of a replica as kill -9 does, and waits until it is
// gone. That it had ended by itself is an error, which says how.
func (p *Processes) Kill(_ context.Context, r Replica) error {
	p.mu.Lock()
	c := p.running[r.Name]
	delete(p.running, r.Name)
	p.mu.Unlock()
	if c == nil {
		return fmt.Errorf("%s was not started", r.Name)
	}
	if c.Ended() {
		return alone(r, c)
	}
	return c.Kill()
}

// Pause stops the process of a replica between two of its instructions.
func (p *Processes) Pause(_ context.Context, r Replica) error {
	return p.signal(r, (*child.Child).Stop)
}

// Resume lets the process of a replica go on.
func (p *Processes) Resume(_ context.Context, r Replica) error {
	return p.signal(r, (*child.Child).Continue)
}

func (p *Processes) signal(r Replica, send func(*child.Child) error) error {
	p.mu.Lock()
	c := p.running[r.Name]
	p.mu.Unlock()
	if c == nil {
		return fmt.Errorf("%s was not started", r.Name)
	}
	if c.Ended() {
		return alone(r, c)
	}
	return send(c)
}

// alone says how a process ended by itself.
func alone(r Replica, c *child.Child) error {
	err := c.Err()
	if err == nil {
		err = errors.New("exit status 0")
	}
	return fmt.Errorf("%s exited unexpectedly: %w, see %s", r.Name, err, r.Log)
}

// The folders of a fleet, in that of its run.
const (
	dataFolder   = "data"   // one for each replica
	sharedFolder = "shared" // for all of them
	logFolder    = "log"
)

// makeReplicas lays out a fleet: folders, relays between them, and the replicas' addresses.
func makeReplicas(c Config, addrs []string, relays *relay.Net) ([]Replica, error) {
	replicas := make([]Replica, c.Replicas)
	for i := range replicas {
		name, r := plan.ReplicaName(i), &replicas[i]
		*r = Replica{
			Name: name, Dir: filepath.Join(c.Dir, dataFolder, name), Shared: filepath.Join(c.Dir, sharedFolder),
			Log: filepath.Join(c.Dir, logFolder, name+".log"), Listen: addrs[i*c.Ports : (i+1)*c.Ports : (i+1)*c.Ports],
		}
		for _, dir := range []string{r.Dir, r.Shared, filepath.Dir(r.Log)} {
			if err := os.MkdirAll(dir, 0o755); err != nil {
				return nil, fmt.Errorf("create a directory for %s: %w", name, err)
			}
		}
		relays.Place(name, r.Listen...)
		r.Relays = make(map[string]string)
		for server, addr := range c.Relays {
			relays.Place(server, addr)
			var err error
			if r.Relays[server], err = relays.Address(name, server, 0); err != nil {
				return nil, err
			}
		}
	}
	return replicas, introduce(replicas, relays)
}

// introduce tells each replica how to reach the others.
func introduce(replicas []Replica, relays *relay.Net) error {
	for i := range replicas {
		r := &replicas[i]
		for _, other := range replicas {
			peer := Peer{Name: other.Name, Listen: other.Listen, Dial: other.Listen}
			if other.Name != r.Name {
				peer.Dial = make([]string, len(other.Listen))
				for port := range other.Listen {
					addr, err := relays.Address(r.Name, other.Name, port)
					if err != nil {
						return err
					}
					peer.Dial[port] = addr
				}
			}
			r.Peers = append(r.Peers, peer)
		}
	}
	return nil
}
