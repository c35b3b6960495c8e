package cli

// The rules of what the program prints:
//
//   - Standard output has answers and nothing else. What went wrong, what to
//     do about it and how things go is on standard error. 'run' prints nothing
//     at all on standard output: it is the command's.
//   - With -o json every answer is one JSON object a line, also where an error
//     is the answer. Then standard error has nothing but logs, in JSON as well.
//   - Otherwise answers are aligned columns under a heading, or plain
//     sentences. A cell without a value is a dash. Keys and owners are quoted
//     where they would look like another, or like nothing.
//   - An error is a line of its own that starts with 'tenure VERB:' and names
//     the key, flag or node, the value and the bound. Where there is something
//     to do about it, the next line says what.
//   - No colour and no banners: the output is read in logs. Progress appears only
//     on a terminal.

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"unicode/utf8"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/input"
	"example.com/tenure/internal/lossy"
)

// Formats of the output.
const (
	formatTable = "table"
	formatJSON  = "json"
)

// An output is where one call's answers and errors go.
type output struct {
	stdout io.Writer
	stderr io.Writer
	verb   string
	format *string // nil before the flags were declared

	secrets []string // that no message may contain

	queues []*lossy.Writer // set by detach
}

// detach makes messages stop waiting for their reader. A command that holds leases or runs
// a node must keep working, and must exit, although its output is a pipe that nobody reads.
func (o *output) detach() {
	o.queues = []*lossy.Writer{lossy.NewWriter(o.stdout), lossy.NewWriter(o.stderr)}
	o.stdout = o.queues[0]
	o.stderr = o.queues[1]
}

// flush gives the messages of a detached output a limited time to be written.
func (o *output) flush() {
	for _, queue := range o.queues {
		queue.Flush()
	}
}

func (o *output) json() bool { return o.format != nil && *o.format == formatJSON }

// text prints a text, with the forwarding secrets of replicas masked.
func (o *output) text(text string) error {
	_, err := io.WriteString(o.stdout, input.MaskHop(text))
	return err
}

// object prints one JSON object.
func (o *output) object(value any) error {
	var line bytes.Buffer
	enc := json.NewEncoder(&line)
	enc.SetEscapeHTML(false) // keys are to be found as they are
	if err := enc.Encode(value); err != nil {
		return err
	}
	return o.text(line.String())
}

// A table is rows under a heading.
type table struct {
	heading []string
	rows    [][]string
}

// table prints a table.
func (o *output) table(t table) error { return o.text(new(columns).format(t)) }

// columns aligns a table that is printed in parts. A column widens when a later part
// has a longer cell.
type columns struct{ widths []int }

// format returns the next rows, the first time with the heading.
func (c *columns) format(t table) string {
	rows := t.rows
	if c.widths == nil {
		rows = append([][]string{t.heading}, rows...)
		c.widths = make([]int, len(t.heading))
	}
	for _, row := range rows {
		for i, cell := range row {
			row[i] = cmp.Or(input.Escape(cell), "-")
			c.widths[i] = max(c.widths[i], utf8.RuneCountInString(row[i]))
		}
	}
	var text strings.Builder
	for _, row := range rows {
		last := len(row) - 1
		for i, cell := range row[:last] {
			fmt.Fprintf(&text, "%-*s  ", c.widths[i], cell)
		}
		text.WriteString(row[last] + "\n")
	}
	return text.String()
}

// show prints a table or, as JSON, the objects that it is of.
func show[T any](o *output, t table, objects ...T) error {
	if !o.json() {
		return o.table(t)
	}
	for _, object := range objects {
		if err := o.object(object); err != nil {
			return err
		}
	}
	return nil
}

// fail tells the user of an error, and returns it.
func (o *output) fail(err error) error {
	var ended *commandError
	switch {
	case err == nil, errors.As(err, &ended) && ended.err == nil:
	case o.json():
		if bad := o.object(o.redacted(failure(err))); bad != nil {
			return errors.Join(err, bad)
		}
	default:
		var text strings.Builder
		tell(&text, o.verb, err)
		fmt.Fprint(o.stderr, o.redact(text.String()))
	}
	return err
}

// redact masks the secrets in a message.
func (o *output) redact(text string) string {
	for _, secret := range o.secrets {
		text = strings.ReplaceAll(text, secret, "***")
	}
	return input.Redact(text)
}

func (o *output) redacted(r httpapi.Refusal) httpapi.Refusal {
	r.Message, r.Value = o.redact(r.Message), o.redact(r.Value)
	return r
}

// warn logs a warning. Unlike a note, it also appears with -o json.
func (c *call) warn(text string) {
	if c.out.json() {
		c.logger(hclog.Warn, false).Warn(text)
	}
	c.out.note("warning: %s", text)
}

// note tells the user how things go.
func (o *output) note(format string, args ...any) {
	if !o.json() {
		fmt.Fprintf(o.stderr, "tenure %s: %s\n", o.verb, input.EscapeLines(o.redact(fmt.Sprintf(format, args...))))
	}
}

// codeFailed is what a failure that is none of the API's refusals is called.
const codeFailed = "failed"

// failure returns an error as an object.
func failure(err error) httpapi.Refusal {
	var (
		usage *usageError
		ended *commandError
	)
	switch {
	case errors.As(err, &ended) && ended.code == exitLost:
		return httpapi.Refusal{Code: httpapi.CodeLost, Message: err.Error()}
	case errors.As(err, &usage):
		refusal := httpapi.Refusal{Code: httpapi.CodeInvalid, Message: usage.Error()}
		if usage.invalid != nil {
			refusal.Field, refusal.Value, refusal.Bound = usage.invalid.Field, usage.invalid.Value, usage.invalid.Bound
		}
		return refusal
	case errors.Is(err, tenure.ErrHeld), errors.Is(err, tenure.ErrLost), errors.Is(err, tenure.ErrUnavailable), errors.Is(err, tenure.ErrInvalid):
		refusal := httpapi.RefusalOf(err)
		var open *unfinishedError
		if errors.As(err, &open) {
			refusal.Owner, refusal.RequestID = open.request.Owner, open.request.RequestID
		}
		return refusal
	}
	return httpapi.Refusal{Code: codeFailed, Message: err.Error()}
}
