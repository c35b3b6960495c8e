package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sys/unix"

	"example.com/tenure"
	"example.com/tenure/client"
	"example.com/tenure/holder"
	"example.com/tenure/internal/supervise"
)

// runSupervisor is the second process of 'tenure run'. If it outlives the first
// one, it releases the key once nothing of the command is left: the environment,
// which is the command's, says whose it was.
func runSupervisor(args []string, env []string) error {
	err := supervise.Supervise(args)
	if !errors.Is(err, supervise.ErrAbandoned) {
		return err
	}
	c := &call{env: env}
	if c.lookup(keyVariable) == "" { // the supervisor of 'tenure host'
		return nil
	}
	err = exec(context.Background(), []string{"release", "--owner", c.lookup(ownerVariable), "--epoch", c.lookup(epochVariable), "--", c.lookup(keyVariable)},
		nil, io.Discard, io.Discard, env)
	if err == nil || exitCode(err) == exitLost {
		return nil
	}
	return fmt.Errorf("tenure run was killed, and its key expires after its TTL: %w", err)
}

var stopSignals = []os.Signal{unix.SIGINT, unix.SIGTERM, unix.SIGHUP, unix.SIGQUIT}

// do acquires the key, has the command run, and releases the key.
func (r *run) do(ctx context.Context) error {
	files, err := r.files()
	if err != nil {
		return err
	}
	// Whoever read what this process says may be gone. That is no reason to die
	// of SIGPIPE, and the command with it.
	catch(make(chan os.Signal, 1), unix.SIGPIPE)
	log := r.logger(hclog.Info, false) // the level at which a standby reports the key's owner
	client, err := r.where.dial()
	if err != nil {
		return err
	}
	defer func() { _ = client.Close() }() // the answers are in
	queued := &queuedStore{Client: client}
	h, err := holder.New(holder.Config{Store: queued, Replica: replica(), TTL: r.ttl, Margin: cmp.Or(r.margin, holder.NoMargin), Logger: log})
	if err != nil {
		return err
	}
	// One channel from here on: none comes while nobody listens, and finds the
	// key held and the process gone.
	signals := make(chan os.Signal, 16)
	catch(signals, stopSignals...)
	defer signal.Stop(signals)
	stopped := make(chan os.Signal, 1) // keeps a copy of a signal that the command gets
	catch(stopped, stopSignals...)
	defer signal.Stop(stopped)
	lease, err := r.acquire(ctx, h, queued, signals)
	if err != nil {
		return errors.Join(err, r.close(h))
	}
	w := &watch{run: r, lease: lease, files: files, gone: true}
	earliestRelease := time.Now().Add(r.atLeast)
	err = w.command(signals)
	if !w.gone {
		// Something of the command may still be running. Nobody else may have
		// the key before the TTL has passed, so nothing is released.
		return err
	}
	interrupted := exitCode(err) == exitSignal+int(unix.SIGINT) // a terminal sends Ctrl-C only to the command
	if left := time.Until(earliestRelease); left > 0 && w.pid != 0 && !interrupted {
		r.hold(lease, left, stopped)
	}
	signal.Stop(stopped)
	r.end(lease, err == nil)
	if closing := r.close(h); closing != nil {
		r.out.note("%s: the release was not confirmed; the key is free after its TTL at the latest: %v", r.key, closing)
	}
	return err
}

// hold keeps the key for the rest of --at-least.
func (r *run) hold(lease *holder.Lease, left time.Duration, stopped <-chan os.Signal) {
	select {
	case <-time.After(left):
	case <-stopped:
	case <-lease.Done():
		r.out.note("%s: the lease was lost before --at-least had passed, so another host may repeat the command", r.key)
	}
}

// files returns what the command inherits as its standard streams.
func (r *run) files() (files [3]*os.File, err error) {
	for i, stream := range []any{r.stdin, r.stdout, r.stderr} {
		file, ok := stream.(*os.File)
		if !ok {
			return files, errors.New("the standard streams of run must be files, which the command inherits")
		}
		files[i] = file
	}
	return files, nil
}

// replica names the owner after the machine.
func replica() string {
	name, err := os.Hostname()
	if err != nil || len(name) > holder.MaxReplicaBytes || tenure.ValidateOwner(name) != nil {
		return "run"
	}
	return name
}

// acquire acquires the key, unless a signal comes first.
func (r *run) acquire(ctx context.Context, h *holder.Holder, queued *queuedStore, signals <-chan os.Signal) (*holder.Lease, error) {
	ctx, cancel := context.WithTimeout(ctx, r.wait+*r.where.timeout)
	defer cancel()
	take := h.Acquire
	if r.wait > 0 {
		take = h.AcquireWait
		queued.until, queued.leave = time.Now().Add(r.wait), cancel
	}
	var interrupted error
	caught := make(chan struct{})
	go func() {
		defer close(caught)
		select {
		case sig := <-signals:
			interrupted = &commandError{code: exitSignal + int(sig.(unix.Signal)), err: fmt.Errorf("%s: received the signal \"%v\" before the key was acquired", r.key, sig)}
			cancel()
		case <-ctx.Done():
		}
	}()
	var options []holder.Option
	if r.oneOff {
		options = append(options, holder.OneOff)
	}
	if r.atLeast > 0 {
		options = append(options, holder.Presence) // nothing checks the gate after the command has exited
	}
	lease, err := take(ctx, r.key, options...)
	cancel()
	<-caught
	if interrupted != nil {
		return nil, interrupted // closing the holder releases what it has
	}
	var held *tenure.HeldError
	if errors.As(err, &held) {
		return nil, held // whether or not it was waited for
	}
	return lease, err
}

// end releases the lease and, if that was asked for and the command has done its
// work, forgets the key's copies. What does not succeed is left to
// the TTL.
func (r *run) end(lease *holder.Lease, done bool) {
	ctx, cancel := context.WithTimeout(context.Background(), *r.where.timeout)
	defer cancel()
	release := lease.Release
	if r.forget && done {
		release = lease.ReleaseForgotten
	}
	if err := release(ctx); err != nil {
		r.out.note("%s: the release was not confirmed; the key is free after its TTL at the latest: %v", r.key, err)
	}
}

func (r *run) close(h *holder.Holder) error {
	ctx, cancel := context.WithTimeout(context.Background(), *r.where.timeout)
	defer cancel()
	return h.Close(ctx)
}

// catch has a channel receive signals. One that was ignored when this process
// started stays ignored, for the command, too.
func catch(caught chan<- os.Signal, sigs ...os.Signal) {
	for _, sig := range sigs {
		if !signal.Ignored(sig) {
			signal.Notify(caught, sig)
		}
	}
}

// A queuedStore is a store in which a holder waits in the queue only until an instant. A
// holder's own wait ends with its context, so that an answer which is a moment
// late can't be told from none.
type queuedStore struct {
	*client.Client
	until time.Time
	leave func() // ends the holder's acquire
}

// Acquire asks the store, and leaves the queue after a refusal past the instant.
func (l *queuedStore) Acquire(ctx context.Context, req tenure.AcquireRequest) []tenure.Result {
	req.Asks = slices.Clone(req.Asks)
	for i, ask := range req.Asks {
		left := max(0, time.Until(l.until)).Truncate(time.Millisecond)
		req.Asks[i].Wait = min(ask.Wait, left)
	}
	results := l.Client.Acquire(ctx, req)
	for _, r := range results {
		// The wait was cut to whole milliseconds.
		if errors.Is(r.Err, tenure.ErrHeld) && l.leave != nil && time.Until(l.until) <= time.Millisecond {
			l.leave()
		}
	}
	return results
}

// A watch has the command run under the lease.
type watch struct {
	*run
	lease *holder.Lease
	files [3]*os.File

	process  *supervise.Process
	terminal *terminal
	pid      int              // the command's, once it has started
	limits   supervise.Limits // as the supervisor has them
	asked    bool             // the lease ran short, and the command was asked to stop
	fenced   bool             // the lease stopped the command
	halted   supervise.Limits // those under which the command was last suspended, and this process with it
	killed   bool             // a signal ended the command
	gone     bool             // nothing of the command is running
}

// leastGrace is the least that what the command left behind gets to end.
const leastGrace = 100 * time.Millisecond

// command starts the command and returns how it ended. Signals, and some that
// mean nothing before there is a command, are passed on to it.
func (w *watch) command(signals chan os.Signal) error {
	held := w.lease.Context()
	catch(signals, unix.SIGUSR1, unix.SIGUSR2, unix.SIGTSTP, unix.SIGCONT)
	defer signal.Stop(signals)
	w.terminal = openTerminal(w.files)
	w.limits = w.now()
	var err error
	w.process, err = supervise.Start(supervise.Command{
		Path:       w.path,
		Argv:       w.argv,
		Env:        w.environment(w.lease.Owner(), w.lease.Epoch()),
		Files:      w.files,
		Foreground: w.terminal.toCommand(),
		Grace:      max(w.margin, leastGrace),
	}, w.limits)
	if err != nil {
		return err
	}
	w.gone = false
	err = w.loop(held, signals)
	w.terminal.take()
	if w.killed {
		w.terminal.restore()
	}
	return err
}

// now returns where the limits are by the lease's newest grant. The clock is
// read before the lease, so they can only be early.
func (w *watch) now() supervise.Limits {
	now := supervise.Now()
	kill := now.Add(w.lease.Remaining() - w.dying())
	return supervise.Limits{Warn: kill.Add(-w.grace()), Kill: kill}
}

// beats is how often within a grant the limits are brought up to date.
const beats = 16

// loop returns when the command has ended. held ends when the gate closes.
func (w *watch) loop(held context.Context, signals <-chan os.Signal) error {
	beat := time.NewTicker(max((w.ttl-w.margin)/beats, time.Millisecond))
	defer beat.Stop()
	for {
		select {
		case <-held.Done():
			return w.stop(fmt.Errorf("the command was stopped: %w", context.Cause(held)), exitLost)
		case <-beat.C:
			w.extend()
		case sig := <-signals:
			w.pass(sig.(unix.Signal))
		case report, ok := <-w.process.Reports():
			if !ok {
				return w.stop(errors.New("the command was stopped: its supervisor was killed"), exitFailed)
			}
			if over, err := w.heard(report); over {
				w.gone = true
				return errors.Join(err, w.process.Close())
			}
		}
	}
}

// extend tells the supervisor of a renewal.
func (w *watch) extend() {
	limits := w.now()
	if limits.Kill <= w.limits.Kill {
		return
	}
	// If the supervisor can't be told it is dead, which its reports' end
	// says, or stopped, which costs the command its life before the fence.
	if w.process.Extend(limits) == nil {
		w.limits = limits
	}
}

// pass passes a signal on to the command.
func (w *watch) pass(sig unix.Signal) {
	if sig == unix.SIGCONT {
		w.terminal.give(w.pid)
	}
	// As for extend.
	_ = w.process.Signal(sig)
}

// stop kills the command and all that it started.
func (w *watch) stop(reason error, code int) error {
	w.fenced = w.fenced || code == exitLost
	w.killed = true
	ctx, cancel := context.WithTimeout(context.Background(), w.ttl)
	defer cancel()
	err := w.process.Kill(ctx, w.pid)
	w.gone = err == nil
	return &commandError{code: code, err: errors.Join(reason, err)}
}

// heard takes in what the supervisor tells, and returns how the command ended
// if that is what it tells.
func (w *watch) heard(report supervise.Report) (over bool, err error) {
	switch report.Kind {
	case supervise.Started:
		w.pid = report.Pid
	case supervise.Failed:
		return true, &commandError{code: exitNotStarted, err: errors.New(report.Message)}
	case supervise.Stopped:
		w.heardStop(report.Signal)
	case supervise.Immune:
		w.out.note("%s: processes %s run as another user. They will NOT be stopped when the lease ends, and the next owner may run concurrently: run 'sudo tenure run ...' instead of 'tenure run ... sudo'", w.key, report.Message)
	case supervise.Warned:
		w.asked = true
		w.out.note("%s: %s: the command was sent SIGTERM, and is killed in %v", w.key, w.overdue(), w.grace())
	case supervise.Fenced:
		w.fenced = true
	case supervise.Left:
		w.out.note("%s: the command exited but left processes running, which were sent SIGTERM", w.key)
	case supervise.Exited:
		return true, w.ended(report.Code)
	}
	return false, nil
}

// heardStop deals with a command that was stopped. If it only asks for the
// terminal, it gets it; else this process stops, too, as whoever waits for it
// expects.
func (w *watch) heardStop(sig unix.Signal) {
	if sig != unix.SIGTSTP && w.terminal.give(w.pid) {
		_ = w.process.Signal(unix.SIGCONT) // as for extend
		return
	}
	w.halted = w.limits
	w.terminal.take()
	_ = w.process.Halt() // as for extend
}

// overdue says why the lease ran out.
func (w *watch) overdue() string {
	lease := fmt.Sprintf("the lease at epoch %d of %s", w.lease.Epoch(), w.lease.Owner())
	if w.halted == w.limits { // not renewed since
		return lease + " ended while the command was suspended"
	}
	return lease + " was not renewed in time"
}

// ended returns what the command's end means.
func (w *watch) ended(code int) error {
	w.killed = w.fenced || code > exitSignal
	switch {
	case w.fenced:
		return &commandError{code: exitLost, err: fmt.Errorf("%s: %s: the command was stopped", w.key, w.overdue())}
	case w.asked: // also if the lease was renewed then: a 0 may say that it left off in order
		return &commandError{code: exitLost, err: fmt.Errorf("%s: %s: the command was sent SIGTERM, and exited with code %d", w.key, w.overdue(), code)}
	case code == 0:
		return nil
	}
	return &commandError{code: code}
}
