package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"example.com/tenure/internal/procs"
	jepsenlite "example.com/tenure/jepsen-lite"
	"example.com/tenure/jepsen-lite/nemesis"
)

// warmUpTime is the wait after a server has opened its port. PostgreSQL refuses clients at first.
const warmUpTime = 500 * time.Millisecond

// serverPlaceholder matches the placeholders of a replica that a server also has.
var serverPlaceholder = regexp.MustCompile(`^((addr|port)\d?|name|dir|ttl|ttl_ms)$`)

// A server implements [jepsenlite.Server] with the shell command of a --server flag.
type server struct {
	command string
	service *service
	preset  *preset // nil for a command of the user's own
	bin     string  // the directory of the preset's programs

	keeper  io.WriteCloser // the standard input of the keeper; nil before the first start
	exited  <-chan struct{}
	unwatch func() bool // after this call, an exit does not fail the run
}

// addServer parses the value of --server.
func (s *service) addServer(text string) (err error) {
	name, command, _ := strings.Cut(text, "=")
	if presets[strings.TrimSpace(text)] != nil {
		return fmt.Errorf("must start with a name: write --server db=%s, and let the replicas connect to {relay:db}", strings.TrimSpace(text))
	}
	var bin string
	known := presets[strings.TrimSpace(command)]
	if known != nil {
		command = known.command
		bin, err = known.locate()
		if err != nil {
			return err
		}
	}
	used := placeholders(command)
	if !slices.Contains(used, "port") && !slices.Contains(used, "addr") {
		return errors.New("must be NAME=COMMAND, and the command must listen on {port} or {addr}, as in 'db=redis-server --port {port} --dir {dir}', or be one of the words postgres, redis and etcd")
	}
	if s.config.Servers[name] != nil {
		return fmt.Errorf("another server is already named %s", name)
	}
	s.config.Servers[name] = &server{command: command, service: s, preset: known, bin: bin}
	v := variablesOf(jepsenlite.Replica{Listen: make([]string, portsIn(command))}, 0)
	maps.DeleteFunc(v, func(name, _ string) bool { return !serverPlaceholder.MatchString(name) })
	return v.check(command)
}

func (s *server) Ports() int { return portsIn(s.command) }

func (s *server) Start(ctx context.Context, r jepsenlite.Replica) error {
	addr := r.Listen[0]
	if accepts(addr) {
		return fmt.Errorf("a process that the run cannot kill listens on %s. If that is a container, remove it, and use --relay instead of --server", addr)
	}
	running, err := s.launch(r)
	if err != nil {
		return err
	}
	for running.Err() == nil && !s.isReady(r) {
		if !nemesis.Sleep(ctx, 10*time.Millisecond) {
			return fmt.Errorf("it did not listen on %s within --start-timeout", addr)
		}
	}
	if !nemesis.Sleep(running, warmUpTime) {
		return context.Cause(running)
	}
	// Otherwise the replicas would be blamed for not working without their server.
	s.unwatch = context.AfterFunc(running, func() {
		err := fmt.Errorf("the server %s failed during the run: %w: see %s", r.Name, context.Cause(running), r.Log)
		s.service.fail(shownError{err, procs.LastLines(r.Log)})
	})
	return nil
}

// isReady reports whether the server accepts clients.
func (s *server) isReady(r jepsenlite.Replica) bool {
	if !accepts(r.Listen[0]) {
		return false
	}
	return s.preset == nil || s.preset.isStarting == nil || !s.preset.isStarting(r.Dir)
}

// launch starts the command under a keeper. The context is cancelled when all its processes have exited.
func (s *server) launch(r jepsenlite.Replica) (context.Context, error) {
	log, err := os.OpenFile(r.Log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return nil, err
	}
	defer log.Close() // the process has its own descriptor
	shell := s.service.shell(context.Background(), s.command, r)
	if s.preset != nil {
		shell.Env = s.preset.environment(shell.Env, s.bin, r.Dir)
	}
	cmd, input, err := startKeeper(shell, log)
	if err != nil {
		return nil, err
	}
	running, exit := context.WithCancelCause(context.Background())
	go func() { exit(fmt.Errorf("it exited (%s)", exitStatus(cmd.Wait()))) }()
	s.keeper = input
	s.exited = running.Done()
	return running, nil
}

func (s *server) Stop(grace time.Duration) {
	if s.unwatch != nil {
		s.unwatch()
	}
	if s.keeper != nil {
		_, _ = fmt.Fprintln(s.keeper, int64(grace)) // the keeper may have exited
		<-s.exited
	}
}

func accepts(addr string) bool {
	conn, err := net.DialTimeout("tcp", addr, time.Second)
	if err == nil {
		_ = conn.Close()
	}
	return err == nil
}
