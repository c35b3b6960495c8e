package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	osexec "os/exec"
	"time"

	"example.com/tenure"
)

var runVerb = verb{
	name:    "run",
	summary: "hold the lease of a key while a command runs",
	help: `
The command is started once the key is acquired, is stopped before anyone else
can own the key, and the key is released when the command has ended. It has
TENURE_KEY, TENURE_EPOCH, TENURE_OWNER and TENURE_ADDR in its environment; what it
writes should carry the epoch.

If another tenure has the key the exit code is 3; with --wait the call stands in
line first. The exit code is then the command's own, 128+n if signal n ended it,
126 or 127 if it could not be started or found, and 4 if it was stopped, or asked
to stop, since the lease was lost or not renewed in time. The message says what a
command ended with that was asked: 0 may mean that it left off in order. Where the
command may exit with 1 to 5 itself, --exit-offset 90 turns those of 'tenure run'
into 91 (failed), 93 (held), 94 (lost) and 95 (unavailable).

The lease is renewed in the background. Its fence, TTL minus margin after the
newest renewal was SENT, is when the command must not run any more:

  - 250 ms before the fence (less if that is more than a tenth of the TTL
    without the margin) the command's process group and all that it started
    gets SIGKILL, so that they are dead at the fence on a busy machine, too. At
    once, if the store says that the tenure is over. The same happens if 'tenure
    run' is killed, or stopped and not continued before. A second process,
    'tenure supervise', sees to it, and releases the key then.
  - A margin before that (less if the margin is a large part of the TTL) they get
    SIGTERM, to end in order. What goes on is left alone if the lease is renewed
    after all, and gets SIGTERM again the next time.

The command has a process group of its own. SIGINT, SIGTERM, SIGHUP, SIGQUIT,
SIGUSR1, SIGUSR2, SIGTSTP and SIGCONT are passed on to it. If standard input
and output are the terminal, the group becomes the terminal's foreground group,
so that Ctrl-C and Ctrl-Z go to the command. Ctrl-Z stops 'tenure run' with it,
and a job that is not continued in time is killed. What the command
leaves running when it ends gets SIGTERM, then SIGKILL, before the key is
released: a daemon is not a command to run this way. In a pipeline the command
gets the terminal when it reads from it.

What it can't do: a process that hangs in the kernel dies only when the kernel
lets go of it, and the key is then not released but left to expire; what becomes
another user (sudo, su, a setuid program) can't be killed by you: you are told, and
'sudo tenure run ... -- CMD' works where 'tenure run ... -- sudo CMD' does not; a machine
that is frozen as a whole, or on which nothing is run for longer than the margin
and those 250 ms, may run the command for an instant when it thaws; if 'tenure run'
and its supervisor are killed in one instant, what has left the command's process
group since the last renewal lives on. Let the store
that the command writes to check the epoch. It works on Linux only.

  tenure run tenant-1 --ttl 30s --wait 10m -- ./server --port 8080

A shell script that must not run twice says so in its first line, and is then
stopped like any command when its lease is lost:

  [ "$TENURE_KEY" = nightly ] || exec tenure run nightly -- "$0" "$@"
`,
	prepare: prepareRun,
}

// A run is one call of 'tenure run' as it was asked for.
type run struct {
	*call
	where  *place
	key    string
	ttl    time.Duration
	margin time.Duration
	wait   time.Duration
	forget bool
	oneOff bool
	path   string // of the command
	argv   []string
}

func prepareRun(c *call) action {
	key, ttl := c.key(), c.ttl()
	margin := c.duration("margin", "how long before the store would admit anyone else the command is stopped (default a tenth of the TTL)", -1,
		func(time.Duration) error { return nil })
	wait := c.wait()
	forget := c.toggle("forget", "if the command ends with 0, forget the copies of this and all earlier epochs, too")
	oneOff := c.oneOff()
	offset := c.count("exit-offset", "add this to the exit codes 1 to 5 that are not the command's own (default 0)", 0, 0, mostOffset)
	var argv []string
	c.tail, c.tailName = &argv, "CMD [argument...]"
	where := c.place()
	c.afterwards(func() error {
		if !c.given("margin") {
			*margin = *ttl / 10
		}
		if len(argv) == 0 {
			return c.usage("the command is missing: write it after '--'")
		}
		return c.refuse("--margin", tenure.ValidateMargin(*margin, *ttl))
	})
	return func(ctx context.Context) error {
		path, err := osexec.LookPath(argv[0])
		if err != nil {
			return notFound(err)
		}
		r := run{call: c, where: where, key: key.value, ttl: *ttl, margin: *margin, wait: *wait, forget: *forget, oneOff: *oneOff, path: path, argv: argv}
		if err := r.do(ctx); err != nil {
			return &offsetError{err, *offset}
		}
		return nil
	}
}

// mostOffset keeps the codes below those that shells give to commands which
// never ran.
const mostOffset = 120

// An offsetError is an error whose exit code is told apart from the command's.
type offsetError struct {
	error
	by int
}

// Unwrap returns the error as it was.
func (e *offsetError) Unwrap() error { return e.error }

// exitCode returns the code: the command's own as it is, and so those that mean
// the same in every shell.
func (e *offsetError) exitCode() int {
	code := exitCode(e.error)
	var ended *commandError
	if errors.As(e.error, &ended) && ended.err == nil || code > exitUnavailable {
		return code
	}
	return code + e.by
}

// Exit codes for a command that never ran, as shells have them.
const (
	exitNotStarted = 126
	exitNotFound   = 127
	exitSignal     = 128 // plus the signal's number
)

// notFound returns the error of a command that is not there, or is not a
// program.
func notFound(err error) error {
	code := exitNotFound
	if errors.Is(err, fs.ErrPermission) {
		code = exitNotStarted
	}
	return &commandError{code: code, err: err}
}

// mostDying bounds what dying returns.
const mostDying = 250 * time.Millisecond

// dying returns how long before the fence the command is killed: time in which
// its supervisor wakes up, finds all processes, and the kernel ends them, on a
// machine that has much else to do. The margin, which is for clocks, comes on
// top.
func (r *run) dying() time.Duration { return min(mostDying, (r.ttl-r.margin)/10) }

// grace returns how long before the kill the command is asked to end: the
// margin. But grace and dying are at most a third of what a grant leaves to use,
// since a renewal is not due before three eighths of it have passed.
func (r *run) grace() time.Duration { return min(r.margin, (r.ttl-r.margin)/3-r.dying()) }

// What the command finds in its environment, beside what the flags say of where the
// cluster is.
const (
	keyVariable   = "TENURE_KEY"
	ownerVariable = "TENURE_OWNER"
	epochVariable = "TENURE_EPOCH"
)

// environment returns the command's environment.
func (r *run) environment(owner string, epoch uint64) []string {
	r.setenv(keyVariable, r.key)
	r.setenv(ownerVariable, owner)
	r.setenv(epochVariable, fmt.Sprint(epoch))
	return r.env
}
