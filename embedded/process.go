package embedded

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"sync/atomic"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/logqueue"
	"example.com/tenure/internal/owners"
	"example.com/tenure/internal/route"
	"example.com/tenure/internal/wire"
)

const (
	// stopTimeout is how long a child may take to close the node, in addition to the time for
	// which it may wait for other replicas. It is then killed.
	stopTimeout = 10 * time.Second
	// exitTimeout is how long the child may then take to exit. A hung disk can prevent that.
	exitTimeout = 5 * time.Second
)

// A process is the child that runs the node, as its parent sees it. The parent reads
// messages from one pipe, and writes requests to another.
type process struct {
	cmd      *exec.Cmd
	log      *logqueue.Logger
	wait     time.Duration
	requests *os.File
	opened   chan location
	state    atomic.Pointer[state]
	voters   atomic.Pointer[route.Pool] // of the parent's client, once that exists
	leaving  atomic.Bool
	done     chan struct{} // closed when the node has stopped
	result   stopped       // valid once done is closed
	exited   chan struct{} // closed later, or never if a thread of the child hangs in the kernel
}

func startProcess(c command, log *logqueue.Logger, wait time.Duration) (*process, error) {
	cmd, err := c.again()
	if err != nil {
		return nil, err
	}
	childRequests, requests, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer childRequests.Close()
	messages, childMessages, err := os.Pipe()
	if err != nil {
		return nil, errors.Join(err, requests.Close())
	}
	defer childMessages.Close()
	cmd.Env = append(cmd.Env, owners.NodeVariable+"=1")
	cmd.Stderr = os.Stderr // for a panic
	cmd.ExtraFiles = []*os.File{childRequests, childMessages}

	p := &process{cmd: cmd, log: log, wait: wait, requests: requests, opened: make(chan location, 1), done: make(chan struct{}), exited: make(chan struct{})}
	started := make(chan error)
	go func() {
		// The kernel kills the child when the thread that started it exits.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := cmd.Start()
		started <- err
		if err == nil {
			p.supervise(messages)
		}
	}()
	if err := <-started; err != nil {
		return nil, errors.Join(err, requests.Close(), messages.Close())
	}
	go p.send(c.request) // it blocks if the request is larger than the pipe's buffer
	return p, nil
}

func (p *process) send(r request) {
	_ = json.NewEncoder(p.requests).Encode(r) // it fails only if the child has exited
}

// supervise handles the child's messages until it exits.
func (p *process) supervise(messages *os.File) {
	defer close(p.exited)
	defer messages.Close()
	decoder := json.NewDecoder(&inbox{pipe: messages})
	decoder.UseNumber()
	for {
		var m message
		err := decoder.Decode(&m)
		if errors.Is(err, errSilent) {
			_ = p.cmd.Process.Kill() // it fails only if the child has exited
			p.fail("was killed", err)
			_ = p.cmd.Wait()
			return
		}
		if err != nil {
			break
		}
		switch {
		case m.Log != nil:
			p.log.ResetNamed(m.Log.Name).Log(m.Log.Level, m.Log.Message, m.Log.Args...)
		case m.Opened != nil:
			p.opened <- *m.Opened
		case m.State != nil:
			p.state.Store(m.State)
			if pool := p.voters.Load(); pool != nil { // until then, the node's hello names the voters
				pool.Direct(m.State.Referral)
			}
		case m.Stopped != nil:
			p.result = *m.Stopped
			close(p.done)
			_ = p.cmd.Wait() // the message has the cause
			return
		}
	}
	err := p.cmd.Wait()
	p.fail("exited", cmp.Or(err, errors.New("exit status 0")))
}

// fail reports the end of a child that sent no last message.
func (p *process) fail(event string, err error) {
	p.log.Error("the node's process exited unexpectedly", "error", err)
	p.result.Cause = describe(fmt.Errorf("the node's process %d %s: %w", p.cmd.Process.Pid, event, err))
	close(p.done)
}

// awaitOpen waits until the child has opened the node. After an error, the child has exited.
func (p *process) awaitOpen(ctx context.Context) (location, error) {
	select {
	case at := <-p.opened:
		return at, nil
	case <-p.done:
		return location{}, errors.Join(p.Err(), p.Close())
	case <-ctx.Done():
		_ = p.cmd.Process.Kill() // it fails only if the child has exited
		return location{}, errors.Join(fmt.Errorf("start the node's process: %w", ctx.Err()), p.Close())
	}
}

// Done is closed when the node has stopped or the child has exited.
func (p *process) Done() <-chan struct{} { return p.done }

// Err returns why Done is closed, or nil.
func (p *process) Err() error {
	select {
	case <-p.done:
		return p.result.Cause
	default:
		return nil
	}
}

// Ready returns what the child has reported last.
func (p *process) Ready() error {
	switch s := p.state.Load(); {
	case p.Err() != nil:
		return &tenure.UnavailableError{Reason: "the node has stopped", Err: p.Err()}
	case s == nil:
		return &tenure.UnavailableError{Reason: "the node is starting"}
	case s.WaitsFor != "":
		return &tenure.UnavailableError{Reason: s.WaitsFor}
	}
	return nil
}

// Referral returns the voters that the child has reported last.
func (p *process) Referral() *wire.Referral { return cmp.Or(p.state.Load(), new(state)).Referral }

// HandOver asks the child to hand its vote over. The pipe has room, because the child has
// read the first request.
func (p *process) HandOver() {
	if !p.leaving.Swap(true) {
		p.send(request{HandOver: true})
	}
}

// Close asks the child to close the node, and waits until it has exited.
func (p *process) Close() error {
	defer p.log.Flush(time.Second)
	defer p.requests.Close()
	if p.Err() == nil {
		go p.send(request{}) // a child that hangs may not have read the first request
	}
	var err error
	select {
	case <-p.done:
		if p.result.CloseErr != nil {
			err = p.result.CloseErr
		}
	case <-time.After(p.wait + stopTimeout):
		_ = p.cmd.Process.Kill() // it fails only if the child has exited
		err = fmt.Errorf("close the node: it did not stop within %v, so its process was killed", p.wait+stopTimeout)
	}
	select {
	case <-p.exited:
		return err
	case <-time.After(exitTimeout):
		_ = p.cmd.Process.Kill()
		return errors.Join(err, fmt.Errorf("close the node: its process %d does not exit; its disk may hang", p.cmd.Process.Pid))
	}
}
