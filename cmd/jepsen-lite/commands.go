package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"example.com/tenure/internal/input"
	"example.com/tenure/internal/procs"
	jepsenlite "example.com/tenure/jepsen-lite"
)

// This file injects faults with the commands of --kill, --stop, --pause and --resume. A signal to a
// command such as "docker run" would not reach the replica.

// commandTime limits one of these commands.
const commandTime = time.Minute

// commands returns the words of the start command, and the templates of the others.
func (s *replicas) commands() []string {
	return append([]string{s.initCommand, s.faultCommand, s.upgradeCommand, s.killCommand, s.stopCommand, s.pauseCommand, s.resumeCommand}, s.command...)
}

func (s *replicas) checkCommands() error {
	switch {
	case (s.pauseCommand == "") != (s.resumeCommand == ""):
		return errors.New("--pause and --resume must be given together")
	case s.killCommand+s.pauseCommand != "" && s.signal != signalBoth:
		return errors.New("--signal cannot be combined with --kill or --pause, which replace signals")
	}
	return cmp.Or(selectsReplica("--kill", s.killCommand), selectsReplica("--stop", s.stopCommand),
		selectsReplica("--pause", s.pauseCommand), selectsReplica("--resume", s.resumeCommand))
}

// selectsReplica reports a command that would be the same for all replicas.
func selectsReplica(flag, template string) error {
	if template != "" && len(placeholders(template)) == 0 {
		return fmt.Errorf("%s %q must select the replica with a placeholder such as {name}", flag, template)
	}
	return nil
}

// shell returns the command of a template. Each placeholder becomes one word. A value with special
// characters goes through the environment, so the shell never parses it, even if the template
// has quotes around the placeholder.
func (s *replicas) shell(ctx context.Context, template string, r jepsenlite.Replica) *exec.Cmd {
	values := variablesOf(r, s.ttl)
	words, env := maps.Clone(values), s.inherited()
	for name, value := range values {
		if input.ShellQuote(value) != value {
			variable := fmt.Sprint("JEPSEN_LITE_VALUE_", len(env))
			env = append(env, variable+"="+value)
			words[name] = fmt.Sprintf(`${%[1]s+"$%[1]s"}`, variable) // one word, inside or outside double quotes
		}
	}
	cmd := exec.CommandContext(ctx, "sh", "-c", words.expand(template))
	cmd.Env = env
	return cmd
}

// execute runs a template even if ctx is cancelled. An interrupt must not leave a container paused or running.
func (s *replicas) execute(ctx context.Context, flag, template string, r jepsenlite.Replica) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), commandTime)
	defer cancel()
	return s.executeUntil(ctx, flag, template, r)
}

// killable is shell for a command that is killed with its descendants when ctx is done.
func (s *replicas) killable(ctx context.Context, template string, r jepsenlite.Replica) *exec.Cmd {
	cmd := s.shell(ctx, template, r)
	cmd.Cancel = func() error {
		descendants := procs.Descendants(cmd.Process.Pid)
		defer signalAll(descendants, sigKill)
		return cmd.Process.Kill()
	}
	return cmd
}

// runFaultCommand writes the output to a file, so that a server that the command starts can keep using it.
func (s *replicas) runFaultCommand(ctx context.Context, r jepsenlite.Replica) error {
	path := filepath.Join(filepath.Dir(r.Log), "fault-command.log")
	log, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := s.killable(ctx, s.faultCommand, r)
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Run(); err != nil {
		lines := strings.Split(strings.TrimSpace(procs.LastLines(path)), "\n")
		return fmt.Errorf("%w, see %s %.300s", err, path, strings.TrimSpace(lines[len(lines)-1]))
	}
	return nil
}

// executeUntil runs a template, and kills it when ctx is done.
func (s *replicas) executeUntil(ctx context.Context, flag, template string, r jepsenlite.Replica) error {
	cmd := s.killable(ctx, template, r)
	cmd.WaitDelay = time.Second // for a child that keeps the output open
	if output, err := cmd.CombinedOutput(); err != nil && !errors.Is(err, exec.ErrWaitDelay) {
		return fmt.Errorf("%s %q: %w: %.500s", flag, variablesOf(r, s.ttl).expand(template), errors.Join(err, ctx.Err()), bytes.TrimSpace(output))
	}
	return nil
}

// killByCommand also ends the start command, which may have time to clean up first.
func (s *replicas) killByCommand(ctx context.Context, r jepsenlite.Replica, p *replica) error {
	err := s.execute(ctx, "--kill", s.killCommand, r)
	for end := time.Now().Add(min(s.ttl, 5*time.Second)); err == nil && !p.Ended() && time.Now().Before(end); {
		time.Sleep(10 * time.Millisecond)
	}
	if p.Ended() {
		return err
	}
	return errors.Join(err, p.Kill())
}
