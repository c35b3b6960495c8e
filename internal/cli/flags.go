package cli

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/input"
)

// flags reads the arguments of one verb: package flag, but that flags may stand
// anywhere before "--", and that an error names the flag, the value and the
// bound.
type flags struct {
	verb     string
	set      *flag.FlagSet
	rows     []flagRow
	operands []*operand
	tail     *[]string // takes what follows "--"; nil if it is operands, too
	tailName string
	// split, if set, takes a tail from the arguments, and returns the operands.
	split  func(operands, rest []string) []string
	checks []func() error // made once all has been read
	// variable, if set, returns the environment variable for a flag that is not given.
	variable func(flag string) (name, value string)
	source   string // the variable being read, for errors
	refused  error  // why a value was refused, the first one
}

// A flagRow describes a flag in the help.
type flagRow struct {
	name     string
	short    string // one-letter alias, shown in the help
	value    string // placeholder, "" for a switch
	usage    string
	required bool
}

func (r flagRow) syntax() string {
	text := strings.TrimSpace(dashed(r.name) + " " + r.value)
	if r.short != "" {
		return dashed(r.short) + ", " + text
	}
	return text
}

// An operand is an argument that is not a flag.
type operand struct {
	name     string
	optional bool
	check    func(string) error // nil takes everything
	value    string
	given    bool
}

func newFlags(verb string) *flags {
	set := flag.NewFlagSet(verb, flag.ContinueOnError)
	set.SetOutput(io.Discard)
	set.Usage = func() {}
	return &flags{verb: verb, set: set}
}

// parse reads the arguments. The error is a [*usageError], or [flag.ErrHelp].
func (f *flags) parse(args []string) error {
	var operands, rest []string
	if i := slices.Index(args, "--"); i >= 0 {
		args, rest = args[:i], args[i+1:]
	}
	for {
		if err := f.set.Parse(args); err != nil {
			return f.explain(err)
		}
		args = f.set.Args()
		if len(args) == 0 {
			break
		}
		operands, args = append(operands, args[0]), args[1:]
	}
	f.readVariables()
	if f.refused != nil {
		return f.refused
	}
	if f.tail != nil {
		*f.tail = rest
	} else if f.split != nil {
		operands = f.split(operands, rest)
	} else {
		operands = append(operands, rest...)
	}
	if err := f.take(operands); err != nil {
		return err
	}
	return f.check()
}

// readVariables sets the flags that were not given from the environment.
func (f *flags) readVariables() {
	if f.variable == nil {
		return
	}
	for _, row := range f.rows {
		if name, value := f.variable(row.name); value != "" && !f.given(row.name) {
			f.source = name
			_ = f.set.Set(row.name, value) // an invalid value is recorded in f.refused
		}
	}
}

// explain turns what package flag says into the words of this program.
func (f *flags) explain(err error) error {
	if errors.Is(err, flag.ErrHelp) {
		return err
	}
	text := err.Error()
	for _, words := range []struct{ theirs, ours string }{
		{"flag provided but not defined: -", "unknown flag %s"},
		{"flag needs an argument: -", "%s needs a value"},
	} {
		if name, ok := strings.CutPrefix(text, words.theirs); ok {
			text = fmt.Sprintf(words.ours, dashed(strings.TrimPrefix(name, "-")))
		}
	}
	return f.usage("%s", text)
}

// dashed returns a flag as it is written.
func dashed(name string) string {
	if len(name) == 1 {
		return "-" + name
	}
	return "--" + name
}

func (f *flags) usage(format string, args ...any) *usageError {
	return &usageError{verb: f.verb, text: fmt.Sprintf(format, args...)}
}

// take hands the operands out.
func (f *flags) take(values []string) error {
	for _, o := range f.operands {
		if len(values) == 0 {
			if o.optional {
				continue
			}
			return f.usage("%s is missing", o.name)
		}
		o.value, o.given, values = values[0], true, values[1:]
		if o.check == nil {
			continue
		}
		if err := f.refuse(o.name, o.check(o.value)); err != nil {
			return err
		}
	}
	if len(values) > 0 {
		return f.usage("unexpected argument %q", values[0])
	}
	return nil
}

// check looks for what is missing and what doesn't go together.
func (f *flags) check() error {
	for _, row := range f.rows {
		if row.required && !f.given(row.name) {
			return f.usage("%s %s is missing: %s", dashed(row.name), row.value, row.usage)
		}
	}
	for _, check := range f.checks {
		if err := check(); err != nil {
			return err
		}
	}
	return nil
}

// given reports whether a flag was written.
func (f *flags) given(name string) bool {
	found := false
	f.set.Visit(func(fl *flag.Flag) { found = found || fl.Name == name })
	return found
}

// afterwards adds a check to be made once all has been read.
func (f *flags) afterwards(check func() error) { f.checks = append(f.checks, check) }

// refuse returns the error of a value as one that names the flag or operand.
func (f *flags) refuse(what string, err error) error {
	if err == nil {
		return nil
	}
	var invalid *tenure.InvalidError
	if errors.As(err, &invalid) {
		return &usageError{verb: f.verb, what: what, invalid: invalid}
	}
	return f.usage("%s: %v", what, err)
}

// A setter is a flag's value as package flag wants it.
type setter struct {
	set    func(string) error
	toggle bool
}

func (s setter) String() string     { return "" }
func (s setter) Set(v string) error { return s.set(v) }
func (s setter) IsBoolFlag() bool   { return s.toggle }

// add declares a flag. A value is refused with an [*tenure.InvalidError]; the
// reading goes on, so that the format in which the user wants to hear of it is
// known at the end.
func (f *flags) add(row flagRow, set func(string) error) {
	f.rows = append(f.rows, row)
	f.set.Var(setter{toggle: row.value == "", set: func(value string) error {
		if err := f.refuse(cmp.Or(f.source, dashed(row.name)), set(value)); err != nil && f.refused == nil {
			f.refused = err
		}
		return nil
	}}, row.name, row.usage)
}

// invalid returns the error of a malformed value.
func invalid(field, value, bound string) error {
	return &tenure.InvalidError{Field: field, Value: value, Bound: bound}
}

// toggle declares a flag without a value.
func (f *flags) toggle(name, usage string) *bool {
	value := new(bool)
	f.add(flagRow{name: name, usage: usage}, func(text string) error {
		parsed, err := strconv.ParseBool(strings.TrimSpace(text))
		if err != nil {
			return invalid(name, strconv.Quote(text), "true or false")
		}
		*value = parsed
		return nil
	})
	return value
}

// text declares a flag of any text that check allows; nil allows all.
func (f *flags) text(row flagRow, check func(string) error) *string {
	value := new(string)
	f.add(row, func(text string) error {
		*value = text
		if check == nil {
			return nil
		}
		return check(text)
	})
	return value
}

// path declares a flag that names a file or a directory.
func (f *flags) path(row flagRow) *string {
	value := new(string)
	f.add(row, func(text string) (err error) {
		*value, err = input.Path(row.name, text)
		return err
	})
	return value
}

// list declares a flag whose items add up over all its occurrences.
func (f *flags) list(row flagRow) *input.List {
	items := new(input.List)
	row.usage += "; repeatable"
	f.add(row, items.Set)
	return items
}

// duration declares a flag of a length of time. The fallback is shown in the
// help unless it is negative.
func (f *flags) duration(name, usage string, fallback time.Duration, check func(time.Duration) error) *time.Duration {
	value := &fallback
	if fallback >= 0 {
		usage += fmt.Sprintf(" (default %v)", fallback)
	}
	f.add(flagRow{name: name, value: "D", usage: usage}, func(text string) error {
		if err := (*input.Duration)(value).Set(text); err != nil {
			return invalid(name, strconv.Quote(text), "a duration such as 500ms, 10s or 1m30s")
		}
		return check(*value)
	})
	return value
}

// count declares a flag of a whole number.
func (f *flags) count(name, usage string, fallback, least, most int) *int {
	value := &fallback
	f.add(flagRow{name: name, value: "N", usage: usage}, func(text string) error {
		parsed, err := strconv.Atoi(strings.TrimSpace(text))
		if err != nil || parsed < least || parsed > most {
			return invalid(name, strconv.Quote(text), fmt.Sprintf("a whole number from %d to %d", least, most))
		}
		*value = parsed
		return nil
	})
	return value
}

// operand declares the next argument that is not a flag.
func (f *flags) operand(name string, check func(string) error) *operand {
	o := &operand{name: name, check: check}
	f.operands = append(f.operands, o)
	return o
}

// option declares a next argument that may be left out, and so must all that
// follow it.
func (f *flags) option(name string, check func(string) error) *operand {
	o := f.operand(name, check)
	o.optional = true
	return o
}

// Flags that several verbs have.

// Defaults of flags.
const (
	defaultAddr    = "127.0.0.1:7400"
	defaultTimeout = 5 * time.Second
	defaultTTL     = 10 * time.Second
)

// addrVariable is the environment's variable for --addr.
const addrVariable = "TENURE_ADDR"

// format declares --output and its short forms -o, -ojson and -otable.
func (f *flags) format() *string {
	var format string
	f.add(flagRow{name: "output", short: "o", value: "table|json", usage: "output format; json prints one object per line (default table)"}, func(text string) (err error) {
		format, err = input.Choice("o", text, formatTable, formatJSON)
		return err
	})
	f.set.Var(setter{set: func(text string) error { return f.set.Set("output", text) }}, "o", "")
	for _, name := range []string{formatTable, formatJSON} {
		f.set.Var(setter{toggle: true, set: func(string) error { return f.set.Set("output", name) }}, "o"+name, "")
	}
	return &format
}

func (f *flags) ttl() *time.Duration {
	return f.duration("ttl", "time to live, counted from the last acquire or renewal", defaultTTL, func(ttl time.Duration) error {
		return tenure.ValidateTTL(ttl, tenure.MaxTTL)
	})
}

func (f *flags) wait() *time.Duration {
	return f.duration("wait", "how long to wait in the key's queue if it is held", 0, func(wait time.Duration) error {
		if wait%time.Millisecond != 0 {
			return invalid("wait", wait.String(), fmt.Sprintf("a whole number of milliseconds from 0s to %v", tenure.MaxWait))
		}
		return tenure.ValidateWait(wait)
	})
}

func (f *flags) timeout(what string) *time.Duration {
	return f.duration("timeout", what, defaultTimeout, checkTimeout)
}

func checkTimeout(timeout time.Duration) error {
	if timeout <= 0 || timeout > tenure.MaxWait {
		return invalid("timeout", timeout.String(), fmt.Sprintf("more than 0s, at most %v", tenure.MaxWait))
	}
	return nil
}

func (f *flags) owner() *string {
	return f.text(flagRow{name: "owner", value: "O", required: true, usage: "owner name, unique per process, 1 to 256 bytes"}, tenure.ValidateOwner)
}

func (f *flags) requestID(usage string) *string {
	return f.text(flagRow{name: "request-id", value: "ID", usage: usage}, tenure.ValidateRequestID)
}

// epoch declares the epoch of a tenure; it is 0 if it was left out.
func (f *flags) epoch(required bool) *uint64 {
	epoch := new(uint64)
	f.add(flagRow{name: "epoch", value: "N", required: required, usage: "the epoch that acquire returned"}, func(text string) error {
		parsed, err := strconv.ParseUint(strings.TrimSpace(text), 10, 64)
		if err != nil {
			return invalid("epoch", strconv.Quote(text), fmt.Sprintf("from 1 to %d", uint64(tenure.MaxEpoch)))
		}
		*epoch = parsed
		return tenure.ValidateEpoch(parsed)
	})
	return epoch
}

// file declares the operand FILE.
func (f *flags) file() (o *operand) {
	return f.operand("FILE", func(text string) (err error) {
		o.value, err = input.Path("file", text)
		return err
	})
}

func (f *flags) key() *operand { return f.operand("KEY", tenure.ValidateKey) }

func (f *flags) oneOff() *bool {
	return f.toggle("one-off", "keep no record after the tenure ends; for keys that are used once and guard no stored data")
}
