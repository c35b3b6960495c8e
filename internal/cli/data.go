package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"example.com/tenure"
	"example.com/tenure/durable"
	"example.com/tenure/internal/asof"
	"example.com/tenure/internal/input"
	"example.com/tenure/internal/repair"
)

var dataVerb = verb{
	name:       "data",
	summary:    "list, export, verify, copy, restore or edit the tenant data in a store",
	help:       dataOverview(),
	prepare:    prepareData,
	actionHelp: dataHelp,
}

const storeVariable = "TENURE_STORE"

var bookmarkPattern = regexp.MustCompile(`^\d+-\d+$`)

// monthPattern matches a year and a month, which have the form of a bookmark.
var monthPattern = regexp.MustCompile(`^20\d\d-(0\d|1[0-2])$`)

// A dataCall is one call of 'tenure data'.
type dataCall struct {
	*call
	dataCommands
	reporter *dataReporter

	args               []string
	store, from, fleet *string
	upTo               uint64
	empty, trustClock  *bool
	where              *place

	at                                            durable.Point
	relative                                      bool // --at is a duration before now
	changedBefore                                 time.Time
	tenants, runID                                *string
	all, history, dryRun, orEarliest, again, undo *bool

	opened []*durable.Location
}

// A dataAction is a subcommand of 'tenure data', or the form of it that a flag selects.
type dataAction struct {
	name, form string
	operands   []string // an optional one is in brackets
	flags      []string
	run        func(*dataCall, context.Context) error
}

var restoreManyFlags = []string{"store", "fleet", "at", "changed-before", "dry-run", "or-earliest", "again", "undo"}

// The first action that matches is chosen.
var dataActions = []dataAction{
	{"list", "", nil, []string{"store"}, (*dataCall).list},
	{"show", "history", []string{"KEY"}, []string{"store"}, (*dataCall).showHistory},
	{"show", "", []string{"[KEY]"}, []string{"store"}, (*dataCall).show},
	{"export", "all", []string{"DIR"}, []string{"store"}, (*dataCall).exportAll},
	{"export", "", []string{"KEY", "PATH"}, []string{"store", "at"}, (*dataCall).export},
	{"verify", "", nil, []string{"store"}, (*dataCall).verify},
	{"copy", "", []string{"FROM", "TO"}, nil, (*dataCall).copy},
	{"sweep", "", nil, []string{"store", "trust-clock"}, (*dataCall).sweep},
	{"retention", "", []string{"[PERIOD]"}, []string{"store", "fleet"}, (*dataCall).retention},
	{"compression", "", []string{"[on|off]"}, []string{"store", "fleet"}, (*dataCall).compression},
	{"keep-deleted", "", []string{"[PERIOD]"}, []string{"store", "fleet"}, (*dataCall).keepDeleted},
	{"deleted", "", []string{"[KEY]"}, []string{"store"}, (*dataCall).listDeleted},
	{"undelete", "from", []string{"KEY"}, []string{"store", "fleet", "at"}, (*dataCall).undelete},
	{"undelete", "", []string{"KEY"}, []string{"store", "fleet", "at"}, (*dataCall).undelete},
	{"purge", "", []string{"KEY"}, []string{"store"}, (*dataCall).purge},
	{"restore", "all", nil, restoreManyFlags, (*dataCall).restoreMany},
	{"restore", "tenants", nil, restoreManyFlags, (*dataCall).restoreMany},
	{"restore", "run", nil, []string{"store", "fleet", "dry-run", "or-earliest", "again", "undo"}, (*dataCall).restoreMany},
	{"restore", "at", []string{"KEY"}, []string{"store", "fleet", "dry-run", "or-earliest"}, (*dataCall).restoreAt},
	{"restore", "", []string{"KEY"}, []string{"store", "from", "up-to", "fleet"}, (*dataCall).restore},
	{"import", "", []string{"KEY", "FILE"}, []string{"store", "fleet"}, (*dataCall).importFile},
	{"edit", "all", nil, []string{"store", "fleet", "again"}, (*dataCall).editMany},
	{"edit", "tenants", nil, []string{"store", "fleet", "again"}, (*dataCall).editMany},
	{"edit", "run", nil, []string{"store", "fleet", "again"}, (*dataCall).editMany},
	{"edit", "", []string{"KEY"}, []string{"store", "fleet", "again"}, (*dataCall).editOne},
	{"adopt", "", nil, []string{"store", "fleet", "empty"}, (*dataCall).adopt},
	{"wake", "", nil, []string{"store", "fleet"}, (*dataCall).wake},
}

func prepareData(c *call) action {
	d := &dataCall{call: c}
	var chosen dataAction
	c.operand("ACTION", func(name string) error {
		i := slices.IndexFunc(dataActions, func(a dataAction) bool { return a.name == name && (a.form == "" || d.asks(a.form)) })
		if i < 0 {
			return errors.New("must be list, show, export, verify, copy, sweep, retention, compression, keep-deleted, deleted, undelete, purge, restore, import, edit, adopt or wake") // the value may be a URL
		}
		chosen = dataActions[i]
		d.action = name
		return nil
	})
	operands := []*operand{c.option("KEY|FROM", nil), c.option("PATH|TO", nil)}
	c.split = d.splitCommand
	d.store = c.text(flagRow{name: "store", value: "STORE", usage: "the store (default $" + storeVariable + ")"}, nil)
	d.from = c.text(flagRow{name: "from", value: "STORE", usage: "the store to read; it can equal --store"}, nil)
	c.add(flagRow{name: "up-to", value: "N", usage: "omit the records after this one"}, func(text string) (err error) {
		if d.upTo, err = strconv.ParseUint(strings.TrimSpace(text), 10, 64); err != nil || d.upTo == 0 {
			return invalid("up_to", strconv.Quote(text), "a record's sequence number, from 1")
		}
		return nil
	})
	d.fleet = c.text(flagRow{name: "fleet", value: "NAME", usage: "the fleet (default: the one that the store names)"}, tenure.ValidateKey)
	d.empty = c.toggle("empty", "accept a store without keys")
	d.trustClock = c.toggle("trust-clock", "confirm that the clocks are right, and delete all that has expired")
	c.add(flagRow{name: "at", value: "TIME", usage: `a bookmark, 03:12, "2025-01-31 03:12", RFC 3339 or "90m ago"`}, d.setAt)
	c.add(flagRow{name: "changed-before", value: "TIME", usage: "with --all or --tenants, keep tenants that first changed after this time"}, func(text string) (err error) {
		d.changedBefore, err = c.instant("changed_before", text)
		return err
	})
	d.history = c.toggle("history", "list the key's recoverable states, newest first")
	d.all = c.toggle("all", "select every tenant")
	d.tenants = c.path(flagRow{name: "tenants", value: "FILE", usage: "the tenants, with one TENANT or TENANT BOOKMARK per line; - is standard input"})
	d.runID = c.text(flagRow{name: "run", value: "ID", usage: "the run to continue or undo, as its command has printed it"}, nil)
	d.dryRun = c.toggle("dry-run", "print what would be restored and which jobs would run, and change nothing")
	d.orEarliest = c.toggle("or-earliest", "with --at, use a tenant's earliest state if its history begins later")
	d.again = c.toggle("again", "start a new run, and do not skip the tenants that an earlier run has changed")
	d.undo = c.toggle("undo", "undo the run of --run, or the restore that had the same flags")
	d.where = c.place()
	d.remember(&d.selected, "all", "tenants", "at", "or-earliest")
	d.remember(&d.repeated, "store", "fleet", "addr", "tls-ca", "tls-cert", "tls-key", "tls-node-name")
	c.afterwards(func() error { return d.check(chosen, operands) })
	return func(ctx context.Context) error {
		signals := []os.Signal{os.Interrupt, syscall.SIGTERM}
		if !signal.Ignored(syscall.SIGHUP) { // as it is under nohup
			signals = append(signals, syscall.SIGHUP)
		}
		ctx, stop := signal.NotifyContext(ctx, signals...)
		defer stop()
		defer func() {
			for _, l := range d.opened {
				_ = l.Close() // every write has been confirmed or reported
			}
		}()
		d.reporter = &dataReporter{call: c, commands: &d.dataCommands, dryRun: *d.dryRun}
		return d.reporter.explain(chosen.run(d, asof.Now(ctx)))
	}
}

func (d *dataCall) setAt(text string) (err error) {
	bookmark := strings.TrimSpace(text)
	if !bookmarkPattern.MatchString(bookmark) {
		d.at = durable.Point{}
		d.at.Time, err = d.instant("at", text)
		later, _ := input.Time("at", text, time.Now().Add(time.Millisecond))
		d.relative = !later.Equal(d.at.Time)
		return err
	}
	d.at = durable.Point{Bookmark: bookmark}
	if month := monthPattern.FindStringSubmatch(bookmark); month != nil {
		if strings.HasPrefix(month[1], "0") { // no bookmark has a leading zero
			return invalid("at", strconv.Quote(text), "a complete date, such as "+bookmark+"-01")
		}
		d.warnLater(fmt.Sprintf("%s is not a complete date; treating it as a bookmark; for a date, write %[1]s-01", bookmark))
	}
	return nil
}

// splitCommand takes the command of edit from what follows "--". A KEY that starts with a dash
// stands between two of those.
func (d *dataCall) splitCommand(operands, rest []string) []string {
	if len(operands) == 0 || operands[0] != "edit" {
		return append(operands, rest...)
	}
	d.command = rest
	if len(operands) == 1 && len(rest) > 1 && rest[1] == "--" {
		d.command = rest[2:]
		return append(operands, rest[0])
	}
	return operands
}

// asks reports whether a flag was given, and not as --NAME=false.
func (d *dataCall) asks(name string) bool {
	return d.given(name) && (name != "all" || *d.all) && (name != "history" || *d.history)
}

// remember appends flags to line as they are given.
func (d *dataCall) remember(line *string, names ...string) {
	for _, name := range names {
		f := d.set.Lookup(name)
		value := f.Value.(setter)
		f.Value = setter{toggle: value.toggle, set: func(text string) error {
			switch {
			case !value.toggle:
				*line += " --" + name + " " + input.ShellQuote(text)
			case text == "true":
				*line += " --" + name
			default:
				*line += " --" + name + "=" + input.ShellQuote(text)
			}
			return value.Set(text)
		}}
	}
}

// check matches the operands and the flags to the action.
func (d *dataCall) check(a dataAction, operands []*operand) error {
	if a.form != "" {
		a.name += " --" + a.form
	}
	for i, o := range operands {
		switch {
		case o.given && i >= len(a.operands):
			return d.usage("too many arguments: want 'tenure data %s'", strings.Join(append([]string{a.name}, a.operands...), " "))
		case o.given:
			d.args = append(d.args, o.value)
		case i < len(a.operands) && a.operands[i][0] != '[':
			return d.usage("%s is missing", a.operands[i])
		}
	}
	for _, name := range append([]string{"from", "up-to", "empty", "history", "all", "tenants", "run"}, restoreManyFlags...) {
		if d.asks(name) && name != a.form && !slices.Contains(a.flags, name) {
			return d.usage("--%s does not apply to %s", name, a.name)
		}
	}
	if !d.given("store") {
		*d.store = d.lookup(storeVariable)
	}
	switch {
	case *d.store == "" && slices.Contains(a.flags, "store"):
		return d.usage("--store STORE is missing")
	case *d.from == "" && slices.Contains(a.flags, "from"):
		return d.usage("--from STORE is missing; to restore an earlier state, give --at TIME")
	case len(d.args) > 0 && strings.Contains(a.operands[0], "KEY"):
		return d.refuse("KEY", tenure.ValidateKey(d.args[0]))
	}
	return nil
}

// open opens a store that may be empty.
func (d *dataCall) open(ctx context.Context, location string) (*durable.Store, *durable.Location, error) {
	location, err := input.Path("store", location)
	if err != nil {
		return nil, nil, err
	}
	l, err := linked.Schemes.Open(ctx, location)
	if err != nil {
		return nil, nil, err
	}
	if warning := l.Warning(); warning != "" {
		d.out.note("%s: %s", nameCell(l.String()), warning)
	}
	d.opened = append(d.opened, l)
	return durable.New(l.Backend), l, nil
}

// A usedStore is an open store that has an identity or keys.
type usedStore struct {
	*durable.Store
	id     durable.Identity
	repair *repair.Store
}

// openUsed refuses an empty store, which is usually a wrong path or a missing volume.
func (d *dataCall) openUsed(ctx context.Context, location string) (usedStore, error) {
	store, l, err := d.open(ctx, location)
	if err != nil {
		return usedStore{}, err
	}
	id, err := store.Identity(ctx)
	if err == nil && id.ID == "" && !hasKeys(ctx, store) {
		err = errors.New("the store is empty or does not exist; check its location and volume")
	}
	if err != nil {
		return usedStore{}, fmt.Errorf("%s: %w", l, err)
	}
	if id.Unfinished {
		d.out.note("%s is an unfinished copy: keys can be missing or outdated", l)
	}
	return usedStore{store, id, repair.NewStore(store, id, d.reporter)}, nil
}

// hasKeys also reports true after an error, which the next call then returns.
func hasKeys(ctx context.Context, store *durable.Store) bool {
	for range store.Keys(ctx) {
		return true
	}
	return false
}

// A keyResult is a key as JSON.
type keyResult struct {
	durable.KeyInfo
	Error string `json:"error,omitempty"`
}

func resultOf(info durable.KeyInfo) keyResult {
	if info.Err != nil {
		return keyResult{info, info.Err.Error()}
	}
	return keyResult{KeyInfo: info}
}

func keyCell(info durable.KeyInfo) string {
	if info.Key == "" {
		return "(ID " + info.ID + ")"
	}
	return nameCell(info.Key)
}

// keyTable has a column for the history if the store has ever had a retention.
func keyTable(id durable.Identity, infos ...durable.KeyInfo) table {
	t := table{heading: []string{"KEY", "BYTES", "RECORDS", "SINCE SNAPSHOT", "EPOCH"}}
	if id.Retention != 0 {
		t.heading = append(t.heading, "HISTORY BYTES")
	}
	for _, i := range infos {
		row := []string{keyCell(i), fmt.Sprint(i.Bytes), fmt.Sprint(i.Seq), fmt.Sprint(i.Backlog), fmt.Sprint(i.Epoch), fmt.Sprint(i.HistoryBytes)}
		t.rows = append(t.rows, row[:len(t.heading)])
	}
	return t
}

// A tally sums up an operation on a whole store.
type tally struct {
	Keys    int   `json:"keys"`
	Unnamed int   `json:"unnamed"`
	Failed  int   `json:"failed"`
	Bytes   int64 `json:"bytes"`
}

// count adds a key, and prints it if it has failed.
func (d *dataCall) count(t *tally, info durable.KeyInfo) {
	t.Keys++
	t.Bytes += info.Bytes
	switch {
	case info.Err == nil && info.Key == "":
		t.Unnamed++
	case info.Err != nil && d.out.json():
		t.Failed++
		_ = d.out.object(resultOf(info)) // the exit code reports the failure too
	case info.Err != nil:
		t.Failed++
		d.out.note("%s: %v", keyCell(info), info.Err)
	}
}

// finish returns the error of an operation on a whole store.
func (d *dataCall) finish(t tally, err error) error {
	if t.Unnamed > 0 {
		d.out.note("%d of the keys have no stored name, because they were last opened by 0.2.0; show, export and restore find them by name", t.Unnamed)
	}
	if err != nil && t.Failed > 0 {
		return errors.New(err.Error()) // one key's cause does not decide the exit code
	}
	return err
}

func (d *dataCall) list(ctx context.Context) error {
	store, err := d.openUsed(ctx, *d.store)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var (
		t        tally
		aligned  columns
		page     []durable.KeyInfo
		printErr error
	)
	flush := func() error {
		defer func() { page = nil }()
		slices.SortFunc(page, func(a, b durable.KeyInfo) int { return cmp.Compare(a.Key, b.Key) })
		return d.out.text(aligned.format(keyTable(store.id, page...)))
	}
	err = store.List(ctx, func(info durable.KeyInfo) {
		d.count(&t, info)
		if info.Err != nil || printErr != nil {
			return
		}
		if d.out.json() {
			printErr = d.out.object(resultOf(info))
		} else if page = append(page, info); len(page) == tenure.MaxListing {
			printErr = flush()
		}
		if printErr != nil {
			cancel()
		}
	})
	if printErr == nil && !d.out.json() {
		printErr = flush()
	}
	return cmp.Or(printErr, d.finish(t, err))
}

func (d *dataCall) show(ctx context.Context) error {
	store, err := d.openUsed(ctx, *d.store)
	if err != nil {
		return err
	}
	id := store.id
	if len(d.args) == 0 {
		state := "live"
		if id.Unfinished {
			state = "unfinished copy"
		} else if id.Copy {
			state = "copy"
		}
		return show(d.out, table{[]string{"IDENTITY", "FLEET", "STATE", "SOURCE"}, [][]string{{id.ID, id.Fleet, state, id.Source}}}, id)
	}
	if id.Retention > 0 && !d.out.json() {
		defer d.noteRange(ctx, store, d.args[0]) // also if the log is damaged
	}
	info, err := store.Stat(ctx, d.args[0])
	if err != nil {
		return d.explainDeleted(ctx, store, d.args[0], err)
	}
	return show(d.out, keyTable(id, info), resultOf(info))
}

// visit runs an operation on a whole store, with progress, and prints its tally.
func (d *dataCall) visit(did string, run func(report func(durable.KeyInfo)) error) error {
	var t tally
	p, stop := d.startProgress(did)
	defer stop()
	err := run(func(info durable.KeyInfo) {
		p.bytes.Add(info.Bytes)
		d.count(&t, info)
	})
	stop()
	if err != nil && t.Keys == 0 {
		return err
	}
	return cmp.Or(d.did(t, "%s %d keys, %d bytes; %d failed", did, t.Keys-t.Failed, t.Bytes, t.Failed), d.finish(t, err))
}

func (d *dataCall) verify(ctx context.Context) error {
	store, err := d.openUsed(ctx, *d.store)
	if err != nil {
		return err
	}
	return d.visit("verified", func(report func(durable.KeyInfo)) error { return store.Verify(ctx, report) })
}

func (d *dataCall) copy(ctx context.Context) error {
	from, err := d.openUsed(ctx, d.args[0])
	if err != nil {
		return err
	}
	if from.id.Retention > 0 && !from.id.Copy {
		d.out.note("a copy has each key's current state, without its history")
	}
	to, _, err := d.open(ctx, d.args[1])
	if err != nil {
		return err
	}
	return d.visit("copied", func(report func(durable.KeyInfo)) error { return from.CopyTo(ctx, to, report) })
}
