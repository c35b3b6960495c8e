package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"example.com/tenure/internal/procs"
	jepsenlite "example.com/tenure/jepsen-lite"
	"example.com/tenure/jepsen-lite/child"
	"example.com/tenure/jepsen-lite/nemesis"
)

// The values of --signal: which of a replica's processes a kill or a pause hits.
const (
	signalBoth   = "both"
	signalParent = "parent" // the start command's process
	signalChild  = "child"  // all of its descendants
)

// replicas implements Start, Kill, Pause and Resume of [jepsenlite.Fleet] from a
// command template.
type replicas struct {
	command []string
	signal  string
	ttl     time.Duration
	fail    func(error) // ends the run

	// The templates of shell commands that replace signals, for replicas in containers.
	killCommand, pauseCommand, resumeCommand string
	initCommand                              string // creates the cluster

	running  sync.Map   // *replica by name
	starting sync.Mutex // held until a new process is in running, because it can connect before that
}

// A replica is one execution of the start command.
type replica struct {
	*child.Child
	log    string
	killed chan struct{} // closed before it is killed
	paused []int         // the processes that Resume continues
	frozen atomic.Bool   // only its children are paused, so it may give up on them and exit
}

func (s *replicas) Start(_ context.Context, r jepsenlite.Replica) error {
	v := variablesOf(r, s.ttl)
	args := make([]string, len(s.command))
	for i, arg := range s.command {
		args[i] = v.expand(arg)
	}
	log, err := os.OpenFile(r.Log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer log.Close() // the process has its own descriptor
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Stdout, cmd.Stderr = log, log
	s.starting.Lock()
	defer s.starting.Unlock()
	started, err := child.Start(cmd)
	if err != nil {
		return err
	}
	p := &replica{Child: started, log: r.Log, killed: make(chan struct{})}
	s.running.Store(r.Name, p)
	fail := func(err error) { s.fail(shownError{err, procs.LastLines(r.Log)}) }
	go func() {
		err := p.Err()
		select {
		case <-p.killed:
		default:
			switch {
			case p.frozen.Load(), err == nil && s.killCommand != "": // the replica runs in the background
			case err == nil:
				fail(fmt.Errorf("%s exited unexpectedly (exit status 0): see %s. If the command starts it in the background, pass --kill", r.Name, r.Log))
			default:
				fail(fmt.Errorf("%s exited unexpectedly (%v): see %s", r.Name, err, r.Log))
			}
		}
	}()
	return nil
}

// withLogs adds the end of each replica's log to the error of a service that did not start.
func (s *replicas) withLogs(err error) error {
	var logs []string
	for name, p := range s.running.Range {
		if lines := procs.LastLines(p.(*replica).log); lines != "" {
			logs = append(logs, fmt.Sprintf("the log of %s ends with:\n%s", name, lines))
		}
	}
	slices.Sort(logs)
	return shownError{err, strings.Join(logs, "")}
}

func exitStatus(err error) string {
	if err == nil {
		return "exit status 0"
	}
	return err.Error()
}

func (s *replicas) of(r jepsenlite.Replica) *replica {
	p, _ := s.running.Load(r.Name)
	return p.(*replica)
}

// Kill kills the selected processes. The others have one TTL, and at most 5 s, to
// react before they are killed too, so that the replica can restart at its address.
func (s *replicas) Kill(ctx context.Context, r jepsenlite.Replica) error {
	p := s.of(r)
	close(p.killed)
	if s.killCommand != "" {
		return s.killByCommand(ctx, r, p)
	}
	hit, spared := s.split(p)
	signalAll(hit, sigKill)
	for end := time.Now().Add(min(s.ttl, 5*time.Second)); slices.ContainsFunc(spared, alive) && time.Now().Before(end); {
		if !nemesis.Sleep(ctx, 10*time.Millisecond) {
			break
		}
	}
	late, _ := s.split(p) // a parent may have restarted its child
	all := slices.DeleteFunc(slices.Concat(hit, spared, late), func(pid int) bool { return !alive(pid) })
	signalAll(all, sigKill)
	for slices.ContainsFunc(all, alive) && nemesis.Sleep(ctx, time.Millisecond) {
	}
	return p.Kill()
}

func (s *replicas) Pause(ctx context.Context, r jepsenlite.Replica) (err error) {
	if s.pauseCommand != "" {
		return s.execute(ctx, "--pause", s.pauseCommand, r)
	} else if s.killCommand != "" {
		return fmt.Errorf("%w with --kill, but without --pause and --resume", errors.ErrUnsupported)
	}
	p := s.of(r)
	if s.signal == signalBoth {
		err = p.Stop() // the process group stops at one instant
	}
	p.frozen.Store(s.signal == signalChild)
	p.paused, _ = s.split(p)
	signalAll(p.paused, sigStop)
	return err
}

func (s *replicas) Resume(ctx context.Context, r jepsenlite.Replica) error {
	if s.resumeCommand != "" {
		return s.execute(ctx, "--resume", s.resumeCommand, r)
	}
	p := s.of(r)
	signalAll(p.paused, sigCont)
	if p.frozen.Load() {
		// A parent that has killed its paused children is restarted, unless it has replaced them.
		nemesis.Sleep(ctx, s.ttl/4)
		if children, _ := s.split(p); len(children) == 0 {
			return cmp.Or(s.Kill(ctx, r), s.Start(ctx, r))
		}
		p.frozen.Store(false)
	}
	return p.Continue()
}

// PausedProcesses returns the processes that Pause stops, so that a scenario can hold their writes.
func (s *replicas) PausedProcesses(r jepsenlite.Replica) procs.IDs {
	if s.pauseCommand != "" {
		return nil
	}
	hit, _ := s.split(s.of(r))
	return hit
}

// AllProcesses returns a replica's processes, so that a relay can recognize their connections.
func (s *replicas) AllProcesses(name string) procs.IDs {
	s.starting.Lock()
	p, ok := s.running.Load(name)
	s.starting.Unlock()
	if !ok {
		return nil
	}
	hit, spared := s.split(p.(*replica))
	return append(hit, spared...)
}

// split returns the processes that --signal selects, and the others.
func (s *replicas) split(p *replica) (hit, spared []int) {
	if p.Ended() {
		return nil, nil // Start has reported it
	}
	parent, children := []int{p.Pid()}, procs.Descendants(p.Pid())
	switch {
	case s.signal == signalBoth:
		return append(parent, children...), nil
	case s.signal == signalParent:
		return parent, children
	}
	return children, parent
}
