package fleet

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"

	"example.com/tenure/internal/chaosenv"
	"example.com/tenure/internal/freeport"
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

// A Terminator is an [Adapter] that can stop a replica gracefully, which rollouts need.
type Terminator interface {
	// Terminate asks a replica to shut down, as SIGTERM does, and waits until it has exited or
	// ctx is done. Kill is called afterwards in both cases, and its error is ignored.
	Terminate(ctx context.Context, r Replica) error
}

// A Watcher is an [Adapter] that notices when a replica exits by itself. After the first fault,
// the run restarts such a replica with Kill and Start, and ignores the error of that Kill.
type Watcher interface {
	// Exited reports whether a replica has exited since its Start, and how. The status is nil for
	// exit code 0, which before the first fault means that the replica runs in the background.
	// Exited must not block.
	Exited(r Replica) (exited bool, status error)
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
	// Peers lists all current replicas, including this one.
	Peers []Peer
	// Relays has the address that this replica must dial for each server in the
	// configuration's Relays.
	Relays map[string]string

	// Upgraded tells Start to run the new release. See [Config.Upgrade].
	Upgraded bool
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

// Processes implements Start, Kill, Pause and Resume of an [Adapter] for local processes, and
// also [Terminator] and [Watcher]. Embed it and set Command. Signals other than SIGTERM go to a
// replica's process group. On Linux a replica exits with the harness, even if that is killed.
type Processes struct {
	// Command returns a new command for each start of a replica. Unless it sets
	// Stdout or Stderr, its output goes to the replica's Log. Start adds the variable
	// JEPSEN_LITE_REPLICA, with which a service on Tenure reports its epochs and owners.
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
	cmd.Env = append(cmd.Environ(), chaosenv.Replica+"="+r.Name)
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
		return errors.Join(alone(r, c), c.Kill()) // its children may remain
	}
	return c.Kill()
}

// Terminate sends SIGTERM as [child.Child.Terminate] does. It is unsupported for a replica that
// does not run in a process from Start.
func (p *Processes) Terminate(ctx context.Context, r Replica) error {
	c := p.child(r.Name)
	if c == nil || c.Ended() && c.Err() == nil {
		return errors.ErrUnsupported
	}
	return c.Terminate(ctx)
}

// Exited reports whether the process of a replica has exited, and how.
func (p *Processes) Exited(r Replica) (exited bool, status error) {
	if c := p.child(r.Name); c != nil && c.Ended() {
		return true, c.Err()
	}
	return false, nil
}

// Pause sends SIGSTOP to a replica.
func (p *Processes) Pause(_ context.Context, r Replica) error {
	return p.signal(r, (*child.Child).Stop)
}

// Resume sends SIGCONT to a replica.
func (p *Processes) Resume(_ context.Context, r Replica) error {
	return p.signal(r, (*child.Child).Continue)
}

func (p *Processes) child(name string) *child.Child {
	if p == nil {
		return nil // the adapter overrides all methods
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.running[name]
}

func (p *Processes) processes(name string) procs.IDs {
	if c := p.child(name); c != nil && !c.Ended() {
		return append(procs.Descendants(c.Pid()), c.Pid())
	}
	return nil
}

func (p *Processes) signal(r Replica, send func(*child.Child) error) error {
	c := p.child(r.Name)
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
	dataFolder   = "data"        // one for each replica
	sharedFolder = "shared"      // for all of them
	serverFolder = "server-data" // one for each server
	logFolder    = "log"
)

// addReplicas adds replicas with new names, addresses and directories, and does not start them.
func (s *supervisor) addReplicas(n int, upgraded bool) ([]Replica, error) {
	replicas := slices.Clone(s.replicas)
	for range n {
		r, err := s.makeReplica(plan.ReplicaName(s.created))
		if err != nil {
			return nil, err
		}
		s.created++
		r.Upgraded = upgraded
		replicas = append(replicas, r)
	}
	err := s.setReplicas(replicas)
	return replicas[len(replicas)-n:], err
}

// makeReplica creates a replica's directories and relays.
func (s *supervisor) makeReplica(name string) (r Replica, err error) {
	c := s.cfg
	r = Replica{
		Name: name, Dir: filepath.Join(c.Dir, dataFolder, name), Shared: filepath.Join(c.Dir, sharedFolder),
		Log: filepath.Join(c.Dir, logFolder, name+".log"), Relays: make(map[string]string),
	}
	if err := makeDirs(name, r.Dir, r.Shared, filepath.Dir(r.Log)); err != nil {
		return r, err
	}
	var release func()
	if r.Listen, release, err = freeport.Take(c.Ports); err != nil {
		return r, err
	}
	s.releases = append(s.releases, release)
	s.relays.Place(name, r.Listen...)
	m := s.member(r)
	s.relays.Intercept("", name, func(string, []byte) { m.anonymous.Add(1) })
	for port := range r.Listen {
		front, err := s.relays.Front(name, port, func(caller, front netip.AddrPort) string { return s.identify(caller, front, name) })
		if err != nil {
			return r, err
		}
		r.Advertise = append(r.Advertise, front)
	}
	for server, addr := range c.Relays {
		s.relays.Place(server, addr)
		if r.Relays[server], err = s.relays.Address(name, server, 0); err != nil {
			return r, err
		}
	}
	return r, nil
}

func makeDirs(owner string, dirs ...string) error {
	for _, dir := range dirs {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return fmt.Errorf("create a directory for %s: %w", owner, err)
		}
	}
	return nil
}

// setReplicas makes a new slice the fleet. The replicas learn of it at their next start.
func (s *supervisor) setReplicas(replicas []Replica) error {
	err := introduce(replicas, s.relays)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.replicas = replicas
	return err
}

// current returns the replicas for a goroutine that runs during a deployment.
func (s *supervisor) current() []Replica {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.replicas
}

// setAside moves the directories that a failed start has left, so that this run starts empty.
func (s *supervisor) setAside() error {
	_, noReplica := os.Stat(filepath.Join(s.cfg.Dir, dataFolder, plan.ReplicaName(0)))
	_, noServer := os.Stat(filepath.Join(s.cfg.Dir, serverFolder))
	if noReplica != nil && noServer != nil {
		return nil
	}
	aside, err := os.MkdirTemp(s.cfg.Dir, "failed-start-")
	if err != nil {
		return err
	}
	s.cfg.Logf("moving the data and logs of an earlier start to %s", aside)
	for _, name := range []string{sharedFolder, logFolder, serverFolder, dataFolder} {
		if err := os.Rename(filepath.Join(s.cfg.Dir, name), filepath.Join(aside, name)); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	return nil
}

// introduce tells each replica how to reach the others.
func introduce(replicas []Replica, relays *relay.Net) error {
	for i := range replicas {
		r := &replicas[i]
		r.Peers = nil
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

// named returns the replica of a name, which must exist.
func (s *supervisor) named(name string) Replica {
	replicas := s.current()
	return replicas[slices.Index(names(replicas), name)]
}

// except returns all replicas but one.
func (s *supervisor) except(r Replica) []Replica {
	return slices.DeleteFunc(slices.Clone(s.replicas), func(other Replica) bool { return other.Name == r.Name })
}
