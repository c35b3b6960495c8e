package cli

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
Acquires the key, starts the command, renews the lease, and releases the key when
the command exits. The command is stopped before anyone else can own the key. It
gets TENURE_KEY, TENURE_EPOCH, TENURE_OWNER and TENURE_ADDR, and should store the
epoch with its writes. Linux only.

Exit codes: the command's own, 128+n after signal n, 126 or 127 if it cannot be
started or found, and 3 if the key is held (see --wait). The code is 4 if the
command was signalled because the lease was lost or not renewed in time; the
message then has the command's own code. If the command uses 1 to 5 itself,
--exit-offset 90 gives 91 (failed), 93 (held), 94 (lost) and 95 (unavailable).

Scheduled jobs: with --at-least, 'tenure run' keeps running and holds the key for
that time, even if the command has failed. A host whose cron starts later then
exits with 3. Choose more than the hosts' clocks differ and less than the job's
period. Omit --wait, with which each host runs the job in turn. SIGINT, SIGTERM,
SIGHUP and SIGQUIT cancel the remaining time, and the exit code stays the command's.

Fencing: the fence is TTL minus margin after the last successful renewal was sent.

  - 250 ms before the fence (at most a tenth of TTL minus margin), the command and
    all its descendants get SIGKILL. They get it immediately if the cluster reports
    the tenure lost. A second process, 'tenure supervise', kills them and releases
    the key even if 'tenure run' is killed or suspended.
  - One margin earlier (less if the margin is large), they get SIGTERM. If a
    renewal then succeeds, processes that still run are left alone.

Signals: the command has its own process group. SIGINT, SIGTERM, SIGHUP, SIGQUIT,
SIGUSR1, SIGUSR2, SIGTSTP and SIGCONT are forwarded. On a terminal it is the
foreground group; in a pipeline it gets the terminal when it reads from it.
Ctrl-Z also suspends 'tenure run', and a job that is not resumed in time is
killed. Processes that outlive the command get SIGTERM and then SIGKILL before
the key is released, so the command must not daemonize.

Limits, which are why the command's store should check the epoch:

  - A process that is stuck in the kernel cannot be killed. The key then expires
    instead of being released.
  - A process of another user (sudo, su, setuid) cannot be killed, and causes a
    warning. Use 'sudo tenure run ... -- CMD', not 'tenure run ... -- sudo CMD'.
  - After the machine pauses for longer than the margin plus 250 ms, the command
    can run briefly.
  - If 'tenure run' and its supervisor are killed together, processes that left
    the process group since the last renewal survive.

  tenure run tenant-1 --ttl 30s --wait 10m -- ./server --port 8080
  tenure run job-1042 --one-off -- ./job
  tenure run nightly --at-least 5m -- ./nightly.sh

To keep a shell script from running twice, start it with:

  [ "$TENURE_KEY" = nightly ] || exec tenure run nightly -- "$0" "$@"
`,
	prepare: prepareRun,
}

// A run is one call of 'tenure run' as it was asked for.
type run struct {
	*call
	where   *place
	key     string
	ttl     time.Duration
	margin  time.Duration
	wait    time.Duration
	atLeast time.Duration
	forget  bool
	oneOff  bool
	path    string // of the command
	argv    []string
}

func prepareRun(c *call) action {
	key, ttl := c.key(), c.ttl()
	margin := c.duration("margin", "stop the command this long before the lease expires (default a tenth of the TTL)", -1,
		func(time.Duration) error { return nil })
	wait := c.wait()
	atLeast := c.duration("at-least", "hold the key for this long after the acquire, even if the command exits sooner", 0, checkAtLeast)
	forget := c.toggle("forget", "if the command exits with 0, declare the key's data dead; see 'tenure help release'")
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
		r := run{call: c, where: where, key: key.value, ttl: *ttl, margin: *margin, wait: *wait, atLeast: *atLeast, forget: *forget, oneOff: *oneOff, path: path, argv: argv}
		if err := r.do(ctx); err != nil {
			return &offsetError{err, *offset}
		}
		return nil
	}
}

func checkAtLeast(d time.Duration) error {
	if d < 0 {
		return invalid("at-least", d.String(), "0s or more")
	}
	return nil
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
