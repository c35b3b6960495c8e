package cli

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	osexec "os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/mattn/go-isatty"

	"example.com/tenure"
	"example.com/tenure/durable"
	"example.com/tenure/durable/sqlitedb"
	"example.com/tenure/holder"
	"example.com/tenure/internal/input"
)

// The outcomes of editing one of many tenants.
const (
	outcomeEdited        = "edited"
	outcomeEditedEarlier = "already_edited"
)

// commandGrace is how long an edit's command may take to exit after SIGTERM.
const commandGrace = 2 * time.Second

var errNotEdited = errors.New("the command has not changed the database")

// An edit changes one tenant's database with a command.
type edit struct {
	*dataCall
	store *durable.Store
	id    durable.Identity
	key   string

	stdin          io.Reader
	stdout, stderr io.Writer
	announce       func(seq uint64) error // precedes the change, as for a tenantWrite
	warnings       []string
}

// run takes the copy after the seal, and imports it under the same epoch. The lease alone would
// not do: the former owner's gate can still be open.
func (e *edit) run(ctx context.Context, lease *holder.Lease, sealed *durable.Sealed) (info durable.KeyInfo, err error) {
	work, err := newWorkDir()
	if err != nil {
		return info, err
	}
	defer work.remove()
	former, err := work.export(ctx, e.store, e.key, exportedFile{})
	if err != nil {
		return info, err
	}
	edited := work.path("tenant.db")
	if err := copyFile(former.path, edited); err != nil {
		return info, err
	}
	if err := lease.Do(ctx, func(ctx context.Context) error { return e.runCommand(ctx, edited) }); err != nil {
		return info, fmt.Errorf("nothing was changed: %w", err)
	}
	var refused *tenure.InvalidError
	if err := work.check(ctx, edited); errors.As(err, &refused) {
		return info, fmt.Errorf("nothing was changed, because the command must leave %s: %s", refused.Bound, refused.Value)
	} else if err != nil {
		return info, err
	}
	before, beforeErr := hashFile(former.path)
	after, afterErr := hashFile(edited)
	if err := cmp.Or(beforeErr, afterErr); err != nil || before == after {
		return info, cmp.Or(err, errNotEdited)
	}
	staged, err := work.stage(ctx, e.key, lease)
	if err != nil {
		return info, err
	}
	next, err := staged.Stat(ctx, e.key)
	if err != nil {
		return info, err
	}
	migrations := migrationWarning(e.key, former.path, work.path(checkedFile))
	if e.warnings, err = saveUnlessRetained(e.id, work, former.path); err != nil {
		return info, err
	}
	if err := e.announce(next.Seq); err != nil {
		return info, err
	}
	if info, err = sealed.Restore(ctx, staged); err == nil {
		e.warnings = append(e.warnings, migrations...)
	}
	return info, err
}

func (e *edit) runCommand(ctx context.Context, path string) error {
	argv := withFile(e.command, path)
	cmd := osexec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Env = append(slices.Clone(e.env), "TENURE_TENANT="+e.key, "TENURE_DATABASE="+path)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = e.stdin, e.stdout, e.stderr
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = commandGrace
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%s: %w", filepath.Base(argv[0]), err)
	}
	return nil
}

// withFile replaces each argument {} with path. Without one, path becomes the first argument
// of sqlite3, and the last of any other command.
func withFile(command []string, path string) []string {
	argv := slices.Clone(command)
	switch {
	case slices.Contains(argv[1:], "{}"):
	case filepath.Base(argv[0]) == "sqlite3":
		return slices.Insert(argv, 1, path)
	default:
		return append(argv, path)
	}
	for i, arg := range argv {
		if arg == "{}" {
			argv[i] = path
		}
	}
	return argv
}

// hasEmbeddedPlaceholder reports whether a command seems to expect the file inside an argument.
// Replacing that would change JSON in a statement.
func hasEmbeddedPlaceholder(command []string) bool {
	text := strings.Join(command, " ")
	getsFile := slices.Contains(command, "{}") || filepath.Base(command[0]) == "sqlite3" || strings.Contains(text, "TENURE_DATABASE")
	return !getsFile && strings.Contains(text, "{}")
}

// checkCommand reports a mistyped command before any owner loses its tenant.
func (d *dataCall) checkCommand() error {
	if len(d.command) == 0 {
		return d.usage(`COMMAND is missing: give it after --, as in: tenure data edit ann -- sqlite3 {} "UPDATE ..."`)
	}
	if hasEmbeddedPlaceholder(d.command) {
		d.warn(`{} is replaced only as a whole argument; inside a script, write "$TENURE_DATABASE"`)
	}
	_, err := osexec.LookPath(d.command[0])
	return d.refuse("COMMAND", err)
}

func (d *dataCall) editOne(ctx context.Context) error {
	if err := d.checkCommand(); err != nil {
		return err
	}
	e := &edit{dataCall: d, key: d.args[0], stdin: d.stdin, stdout: d.stdout, stderr: d.stderr}
	if d.out.json() {
		e.stdout = d.stderr
	}
	var err error
	if e.store, e.id, err = d.openUsed(ctx, *d.store); err != nil {
		return err
	}
	if exists, err := e.store.Exists(ctx, e.key); err != nil || !exists {
		return cmp.Or(err, tenantList{}.noSuchTenant(e.key))
	}
	if err := d.checkSingleEdit(ctx, e.store, e.key); err != nil {
		return err
	}
	err = d.changeTenant(ctx, e.store, e.id, e.key, func(f storeFleet, lease *holder.Lease) (durable.KeyInfo, string, error) {
		sealed, err := e.store.Seal(ctx, e.key, lease)
		if err != nil {
			return durable.KeyInfo{}, "", err
		}
		defer d.closeSealed(ctx, sealed)
		e.announce = func(uint64) error { return f.wakeLater(ctx, e.key, lease) }
		info, err := e.run(ctx, lease, sealed)
		return info, "edited " + nameCell(e.key), err
	})
	for _, warning := range e.warnings {
		d.warn(warning)
	}
	if errors.Is(err, errNotEdited) {
		return d.did(tenantResult{Key: e.key, Outcome: outcomeUnchanged}, "%s is unchanged", nameCell(e.key))
	}
	return err
}

func (d *dataCall) editMany(ctx context.Context) error {
	if err := d.checkCommand(); err != nil {
		return err
	}
	return d.withRun(ctx, func(m *manyCall, h runHeader) (err error) {
		m.input = sync.OnceValues(m.readInput)
		if m.run, err = m.chooseEdit(ctx, h); err != nil {
			return err
		}
		script := sync.OnceValues(func() ([]byte, error) { return m.readScript(ctx) })
		if len(m.run.inputs) > 0 { // without that input, the command would succeed and change nothing
			if text, err := script(); err != nil || len(text) == 0 {
				return cmp.Or[error](err, m.usage("the command of run %s has read standard input; give it that input again", m.run.ID))
			}
		}
		if err := m.start(ctx, "edit", m.quotedCommand()); err != nil {
			return err
		}
		n, err := m.eachChange(ctx, "editing", m.names(), func(ctx context.Context, r *tenantResult, idle func()) error {
			return m.editTenant(ctx, r, idle, script)
		})
		if printErr := m.summarizeEdit(n); err != nil || printErr != nil {
			return cmp.Or(err, printErr)
		}
		return m.journal.record(ctx, m.run, runPart{Finished: true})
	})
}

// quotedCommand returns the end of a suggested command line, which is empty except for an edit.
func (d *dataCall) quotedCommand() string {
	if len(d.command) == 0 {
		return ""
	}
	text := " --"
	for _, arg := range d.command {
		text += " " + input.ShellQuote(arg)
	}
	return text
}

func (m *manyCall) editTenant(ctx context.Context, r *tenantResult, idle func(), script func() ([]byte, error)) error {
	if decision, ok := m.run.plan[r.Key]; ok {
		*r = decision
		return nil
	}
	earlier, err := m.changeOnce(ctx, r, idle, func(lease *holder.Lease, sealed *durable.Sealed, announce func(uint64) error) error {
		if sealed == nil {
			return fmt.Errorf("%w; restore it first", durable.ErrDamaged)
		}
		stdin, readErr, err := scriptPipe(script)
		if err != nil {
			return err
		}
		defer stdin.Close()
		var output bytes.Buffer
		e := &edit{dataCall: m.dataCall, store: m.store, id: m.id, key: r.Key, stdin: stdin, stdout: &output, stderr: &output}
		e.announce = func(seq uint64) error {
			if err := readErr(); err != nil {
				return err
			}
			return announce(seq)
		}
		_, err = e.run(ctx, lease, sealed)
		r.Output, r.Warnings = output.String(), e.warnings
		return cmp.Or(readErr(), err)
	})
	switch {
	case earlier != nil:
		r.Outcome, r.Undo = outcomeEditedEarlier, earlier.Before
		if since, _ := changesSince(ctx, m.store, r.Key, earlier.After); since.restore.Bookmark != "" {
			r.Warnings = []string{nameCell(r.Key) + " has been restored since this run edited it, and is not edited again"}
		}
	case errors.Is(err, errNotEdited):
		r.Outcome = outcomeUnchanged
		return m.journal.record(ctx, m.run, runPart{Plan: []tenantResult{{Key: r.Key, Outcome: r.Outcome}}})
	case errors.Is(err, durable.ErrNotFound):
		r.Outcome = outcomeDeleted
	case errors.Is(err, sqlitedb.ErrNotDatabase) && m.run.Selection == selectAll:
		r.Outcome = outcomeNotDatabase
	default:
		r.Outcome = outcomeEdited
		return err
	}
	return nil
}

func (d *dataCall) readInput() ([]byte, error) {
	if file, ok := d.stdin.(*os.File); d.stdin == nil || ok && isatty.IsTerminal(file.Fd()) {
		return nil, nil
	}
	return input.ReadAll("standard input", d.stdin)
}

// readScript returns the standard input that every tenant's command receives, and records its digest.
func (m *manyCall) readScript(ctx context.Context) ([]byte, error) {
	text, err := m.input()
	if err != nil || len(text) == 0 {
		return nil, err
	}
	sum := m.inputDigest(text)
	if slices.Contains(m.run.inputs, sum) {
		return text, nil
	}
	if m.run.recorded && !m.given("run") {
		return nil, m.refuseOverlap(m.run, " --run "+m.run.ID)
	}
	if err := m.journal.record(ctx, m.run, runPart{Input: sum}); err != nil {
		return nil, err
	}
	return text, nil
}

// scriptPipe returns a file from which a command can read the script. A command that reads
// nothing does not wait for the end of standard input. readErr returns the script's error, if
// the file has ended because of one.
func scriptPipe(script func() ([]byte, error)) (stdin *os.File, readErr func() error, err error) {
	stdin, w, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}
	var failure atomic.Pointer[error]
	failure.Store(new(error))
	go func() {
		defer w.Close()
		text, err := script()
		failure.Store(&err)
		_, _ = w.Write(text) // the command need not read it
	}()
	return stdin, func() error { return *failure.Load() }, nil
}

func (m *manyCall) summarizeEdit(n outcomes) error {
	if m.out.json() {
		return m.out.object(n)
	}
	m.out.note("edited %s; %d edited earlier, %d unchanged, %d not SQLite, %d failed",
		tenantCount(n[outcomeEdited]), n[outcomeEditedEarlier], n[outcomeUnchanged], n[outcomeNotDatabase], n[outcomeFailed])
	if n[outcomeEdited]+len(m.run.changes) > 0 {
		m.noteUndo()
	}
	return nil
}

// printOutput prints what a tenant's command has printed.
func (d *dataCall) printOutput(r tenantResult) {
	for line := range strings.Lines(r.Output) {
		d.out.note("%s: %s", nameCell(r.Key), strings.TrimRight(line, "\r\n"))
	}
	for _, warning := range r.Warnings {
		d.out.note("warning: %s", warning)
	}
}

func copyFile(from, to string) error {
	source, err := os.Open(from)
	if err != nil {
		return err
	}
	defer source.Close()
	return createSynced(to, func(w io.Writer) error {
		_, err := io.Copy(w, source)
		return err
	})
}
