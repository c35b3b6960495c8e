//go:build unix

package main

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"time"

	"example.com/tenure/internal/procs"
)

// A keeper is a second process of this program, which runs a server's shell command. It stops the
// server when its standard input closes, so even a run that gets SIGKILL leaves no server behind.
// A parent-death signal would reach only the shell.

// keeperEnv makes this program a keeper. Its value is the shell command.
const keeperEnv = "JEPSEN_LITE_SERVER"

// startKeeper runs the command "sh -c SCRIPT" under a keeper. To stop it, write a line with a grace
// period in nanoseconds to input.
func startKeeper(shell *exec.Cmd, log *os.File) (keeper *exec.Cmd, input io.WriteCloser, err error) {
	program, err := self()
	if err != nil {
		return nil, nil, err
	}
	keeper = exec.Command(program)
	keeper.Env = append(shell.Env, keeperEnv+"="+shell.Args[2])
	keeper.Stdout, keeper.Stderr = log, log
	keeper.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // signals to the run's process group must spare it
	input, err = keeper.StdinPipe()
	if err != nil {
		return nil, nil, err
	}
	return keeper, input, keeper.Start()
}

// runIfKeeper does not return if this process is a keeper.
func runIfKeeper() {
	script := os.Getenv(keeperEnv)
	if script == "" {
		return
	}
	os.Unsetenv(keeperEnv)
	adoptOrphans()
	signal.Notify(make(chan os.Signal, 1), os.Interrupt, syscall.SIGTERM) // unlike Ignore, this is not inherited
	shell := exec.Command("sh", "-c", script)
	shell.Stdout, shell.Stderr = os.Stdout, os.Stderr
	shell.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := dropRoot(shell); err != nil {
		fmt.Fprintf(os.Stderr, "the server refuses to run as root, and cannot run as the user nobody: %v: run jepsen-lite as another user\n", err)
		os.Exit(exitCrashed)
	}
	if err := shell.Start(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(exitCrashed)
	}
	group := -shell.Process.Pid
	go stopOnRequest(group)
	code := reapAll()
	_ = syscall.Kill(group, syscall.SIGKILL) // for systems on which the keeper adopts no orphans
	os.Exit(code)
}

// stopOnRequest waits for a line or the end of the standard input, and then stops the server.
func stopOnRequest(group int) {
	send := func(s syscall.Signal) {
		for _, pid := range append(procs.Descendants(os.Getpid()), group) {
			_ = syscall.Kill(pid, s) // it may have exited
		}
	}
	grace := time.Second // applies if the run has been killed
	_, _ = fmt.Scanln(&grace)
	if grace > 0 {
		send(syscall.SIGTERM)
		time.Sleep(grace)
	}
	for { // a process may fork while it is being killed
		send(syscall.SIGKILL)
		time.Sleep(10 * time.Millisecond)
	}
}

// reapAll waits until no child is left, and returns their highest exit code, as a shell would report
// it. PostgreSQL does not start while its previous process is a zombie.
func reapAll() (code int) {
	for {
		var status syscall.WaitStatus
		_, err := syscall.Wait4(-1, &status, 0, nil)
		switch {
		case err == syscall.ECHILD:
			return code
		case status.Signaled():
			code = max(code, 128+int(status.Signal()))
		default:
			code = max(code, status.ExitStatus())
		}
	}
}
