package fleet

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"

	"example.com/tenure/internal/procs"
	"example.com/tenure/jepsen-lite/child"
	"example.com/tenure/jepsen-lite/plan"
	"example.com/tenure/jepsen-lite/relay"
)

// ErrRefused, when wrapped, marks a write that had no effect and never will. Any
// other error from a write means that its outcome is unknown.
var ErrRefused = errors.New("refused")

// ErrRejected, when wrapped, marks a response that calls the request itself wrong, such as
// 401 or 404. If a key gets such responses for 5 s at the start, the run ends with a
// [*ContractError]. Later it means an unknown outcome, as other errors do.
var ErrRejected = errors.New("rejected")

// A Preparer is an [Adapter] whose keys must be created before their first write.
type Preparer interface {
	// Setup is called for each key, through one replica after another, until it returns
	// nil. It should return nil if the key exists.
	Setup(ctx context.Context, r Replica, key string) error
}

// An Adapter lets the harness control a service. A method that the service cannot
// support must always return an error that wraps [errors.ErrUnsupported], which
// disables the faults and checkers that need it.
//
// Methods are called concurrently for different replicas, and Write and Read also
// for the same one. They must return soon after ctx is cancelled.
type Adapter interface {
	// Start starts a replica, or restarts it on its existing data after Kill. It
	// need not wait until the replica serves.
	Start(ctx context.Context, r Replica) error
	// Kill stops a replica, which may be paused, as kill -9 does, and waits until it
	// has exited. It returns an error if the replica had already exited. All
	// replicas are killed at the end of a run.
	Kill(ctx context.Context, r Replica) error
	// Pause freezes a replica until Resume, as SIGSTOP does. Its clock keeps running.
	Pause(ctx context.Context, r Replica) error
	Resume(ctx context.Context, r Replica) error

	// Write adds a value to a key through a replica, as a client would. Each value
	// is written once, and to one key. A nil error acknowledges the write, which must then survive
	// every fault. See [ErrRefused] for other errors.
	Write(ctx context.Context, r Replica, key string, value uint64) (Ack, error)
	// Read returns all values of a key through a replica. They must include every
	// value that was acknowledged before the call. This describes the default model:
	// see [history.Models] for the others. Read may fail for a key that was never written.
	Read(ctx context.Context, r Replica, key string) (Values, error)
}

// An Ack identifies the tenure that served a request.
type Ack struct {
	// Epoch is the lease's epoch. If it is always zero, single ownership is not checked.
	Epoch uint64
	// Owner is the name of the replica that held that epoch, or empty if unknown.
	Owner string
}

// Values is the result of a read.
type Values struct {
	Ack
	// Values can be in any order. A value that is stored twice must appear twice.
	Values []uint64
}

// A Replica describes how to start one replica.
type Replica struct {
	Name   string // r1, r2, ...
	Dir    string // its own directory, which exists and survives restarts
	Shared string // a directory that all replicas share
	Log    string // a file for its output, across restarts

	// Listen has one HOST:PORT for each of the configured ports.
	Listen []string
	// Advertise has the address under which the other replicas know each one in Listen.
	// See [Peer.Advertise].
	Advertise []string
	// Peers lists all replicas, including this one.
	Peers []Peer
	// Relays has the address that this replica must dial for each server in the
	// configuration's Relays.
	Relays map[string]string
}

// A Peer describes how one replica reaches another.
type Peer struct {
	Name string
	// Listen has the addresses on which the peer listens. No network fault affects a
	// connection to them.
	Listen []string
	// Advertise has a relay for each address in Listen, which is the same for all replicas.
	// The relay identifies the calling replica by its socket, and injects that link's faults.
	// This needs Linux and [Processes]. Otherwise the connections pass without faults.
	Advertise []string
	// Dial has a relay for each address in Listen. Only this replica may dial it, and
	// network faults are injected there. For the replica itself it equals Listen.
	Dial []string
}

// Processes implements Start, Kill, Pause and Resume of an [Adapter] for local
// processes. Embed it and set Command. Signals go to a replica's process group. On
// Linux a replica exits with the harness, even if that is killed.
type Processes struct {
	// Command returns a new command for each start of a replica. Unless it sets
	// Stdout or Stderr, its output goes to the replica's Log.
	Command func(r Replica) *exec.Cmd

	mu      sync.Mutex
	running map[string]*child.Child
}

// Start starts the process of a replica, which must not be running.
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

// Kill sends SIGKILL to a replica and waits until it has exited. It returns an error
// with the exit status if the replica had already exited.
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

// Pause sends SIGSTOP to a replica.
func (p *Processes) Pause(_ context.Context, r Replica) error {
	return p.signal(r, (*child.Child).Stop)
}

// Resume sends SIGCONT to a replica.
func (p *Processes) Resume(_ context.Context, r Replica) error {
	return p.signal(r, (*child.Child).Continue)
}

func (p *Processes) processes(name string) procs.IDs {
	if p == nil {
		return nil // the adapter overrides all methods
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if c := p.running[name]; c != nil && !c.Ended() {
		return append(procs.Descendants(c.Pid()), c.Pid())
	}
	return nil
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
	return fmt.Errorf("%s exited unexpectedly: %w, see %s\n%s", r.Name, err, r.Log, procs.LastLines(r.Log))
}

// The folders of a fleet, in that of its run.
const (
	dataFolder   = "data"   // one for each replica
	sharedFolder = "shared" // for all of them
	logFolder    = "log"
)

// makeReplicas lays out a fleet: folders, relays between them, and the replicas' addresses.
func (a *Arena) makeReplicas(addrs []string) ([]Replica, error) {
	c, relays := a.cfg, a.relays
	replicas := make([]Replica, c.Replicas)
	identify := a.identifier()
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
		for port := range r.Listen {
			front, err := relays.Front(name, port, identify)
			if err != nil {
				return nil, err
			}
			r.Advertise = append(r.Advertise, front)
		}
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
			peer := Peer{Name: other.Name, Listen: other.Listen, Advertise: other.Advertise, Dial: other.Listen}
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
