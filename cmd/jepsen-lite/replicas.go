package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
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
	command        []string
	upgradeCommand string // the template of a shell command that starts the new release
	signal         string
	ttl            time.Duration
	tenure         bool // --tenure was given
	tookSettings   bool // a replica has listened at an address that --tenure has set

	control  string      // This is the placeholder of the address in [chaosenv.Control], or "".
	hasAdmin atomic.Bool // The program has listened at TENURE_ADMIN.

	// The templates of shell commands that replace signals, for replicas in containers.
	killCommand, stopCommand, pauseCommand, resumeCommand string
	initCommand                                           string // creates the cluster
	faultCommand                                          string // is a fault of the user's own

	running  sync.Map   // *replica by name
	starting sync.Mutex // held until a new process is in running, because it can connect before that
}

// A replica is one execution of the start command.
type replica struct {
	*child.Child
	log    string
	paused []int // the processes that Resume continues
}

func (s *replicas) Start(_ context.Context, r jepsenlite.Replica) error {
	log, err := os.OpenFile(r.Log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer log.Close() // the process has its own descriptor
	cmd := s.startCommand(r)
	v := variablesOf(r, s.ttl)
	for _, setting := range s.settings() {
		cmd.Env = append(cmd.Env, v.expand(setting))
	}
	cmd.Stdout, cmd.Stderr = log, log
	s.starting.Lock()
	defer s.starting.Unlock()
	started, err := child.Start(cmd)
	if err != nil {
		return err
	}
	s.running.Store(r.Name, &replica{Child: started, log: r.Log})
	return nil
}

func (s *replicas) startCommand(r jepsenlite.Replica) *exec.Cmd {
	if r.Upgraded { // the shell only splits the words, and must not stay as the parent
		return s.shell(context.Background(), "exec env "+s.upgradeCommand, r)
	}
	v := variablesOf(r, s.ttl)
	args := make([]string, len(s.command))
	for i, arg := range s.command {
		args[i] = v.expand(arg)
	}
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Env = s.inherited()
	return cmd
}

// Exited implements [jepsenlite.Watcher]. Only with --kill can a replica run in the background.
func (s *replicas) Exited(r jepsenlite.Replica) (exited bool, status error) {
	p := s.of(r)
	if !p.Ended() {
		return false, nil
	}
	if s.killCommand != "" {
		return true, p.Err()
	}
	return true, errors.New(exitStatus(p.Err()))
}

// A gracefulService is a service whose replicas can be stopped gracefully.
type gracefulService struct{ *service }

// Terminate implements [jepsenlite.Terminator]. SIGTERM goes to the start command, whatever --signal says.
func (s gracefulService) Terminate(ctx context.Context, r jepsenlite.Replica) error {
	s.client.CloseIdleConnections() // a Go server's Shutdown waits for those that were never used
	p := s.of(r)
	if s.stopCommand == "" {
		return p.Terminate(ctx)
	}
	if err := s.executeUntil(ctx, "--stop", s.stopCommand, r); err != nil {
		return err
	}
	select {
	case <-p.Done():
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// digits matches what differs between the logs of replicas that fail alike: times, ports and names.
var digits = regexp.MustCompile(`\d+`)

// withLogs adds logs to the error of a run that did not finish. If the error refers to one replica's
// log, it adds only that log. Otherwise it adds one of each group of similar logs.
func (s *replicas) withLogs(err error) error {
	var logs []string
	for name, p := range s.running.Range {
		path := p.(*replica).log
		excerpt := procs.LastLines(path)
		if excerpt != "" {
			excerpt = fmt.Sprintf("the log of %s ends with:\n%s", name, excerpt)
		}
		if strings.Contains(err.Error(), path) {
			logs = []string{excerpt}
			break
		}
		logs = append(logs, excerpt)
	}
	slices.Sort(logs)
	logs = slices.CompactFunc(logs, func(a, b string) bool { return digits.ReplaceAllString(a, "") == digits.ReplaceAllString(b, "") })
	if s.tenure && !s.tookSettings && len(logs) > 0 {
		logs = append(logs, "note: "+tenureAdvice+"\n")
	}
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
	if s.killCommand != "" {
		return s.killByCommand(ctx, r, p)
	}
	hit, spared := s.split(p)
	signalAll(hit, sigKill)
	for end := time.Now().Add(min(s.ttl, 5*time.Second)); len(spared.Running()) > 0 && time.Now().Before(end); {
		if !nemesis.Sleep(ctx, 10*time.Millisecond) {
			break
		}
	}
	late, _ := s.split(p) // a parent may have restarted its child
	all := slices.Concat(hit, spared, late).Running()
	signalAll(all, sigKill)
	for len(all.Running()) > 0 && nemesis.Sleep(ctx, time.Millisecond) {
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
	if s.signal == signalChild {
		// A parent that has killed its paused children is killed, unless it has replaced them. The
		// run then restarts it, as after any exit.
		nemesis.Sleep(ctx, s.ttl/4)
		if children, _ := s.split(p); len(children) == 0 && !p.Ended() {
			return s.Kill(ctx, r)
		}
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
func (s *replicas) split(p *replica) (hit, spared procs.IDs) {
	if p.Ended() {
		return nil, nil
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
