package cli

import (
	"cmp"
	"context"
	"fmt"

	"example.com/tenure"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/input"
)

var watchVerb = verb{
	name:    "watch",
	summary: "print ownership changes as they happen",
	help: `
Watches KEY, a prefix, or all keys. The events are granted, released and
forgotten. Renewals and expiry are not events. INDEX is the Raft log index. For
times and causes, see 'tenure history'.

The command prints "watching" on standard error, also with -o json, and reports
every change after that. If its node fails, it resumes at another one in --addr.
The event "missed" means that changes were lost: read the state again with
'tenure list'. SIGINT and SIGTERM stop it with exit code 0.

  tenure watch --prefix tenant-
`,
	prepare: func(c *call) action {
		key := c.option("KEY", tenure.ValidateKey)
		prefix := c.text(flagRow{name: "prefix", value: "P", usage: "only keys with this prefix"}, nil)
		where := c.address()
		c.afterwards(func() error {
			if key.given && c.given("prefix") {
				return c.usage("KEY and --prefix are mutually exclusive")
			}
			return nil
		})
		return func(ctx context.Context) error {
			client, err := where.client()
			if err != nil {
				return err
			}
			defer client.Close()
			ctx, stop := untilSignal(ctx)
			defer stop()
			err = client.Watch(ctx, tenure.WatchOptions{Key: key.value, Prefix: *prefix}, c.watching, c.stalled, c.printer())
			if ctx.Err() != nil {
				return nil // the user has seen enough
			}
			return err
		}
	},
}

// watching tells that from now on every change is seen. It goes to standard
// error in either format: standard output has the changes, and only those.
func (c *call) watching() { fmt.Fprintln(c.stderr, "tenure watch: watching") }

// stalled reports why the watch cannot resume, or with nil that it has resumed. Like watching,
// it writes to standard error in either format.
func (c *call) stalled(err error) {
	if err == nil {
		fmt.Fprintln(c.stderr, "tenure watch: resumed")
		return
	}
	fmt.Fprintln(c.stderr, "tenure watch: cannot resume; retrying:", input.EscapeLines(c.out.redact(err.Error())))
}

// eventColumns has the columns of a table that is never complete.
const eventColumns = "%-8v  %-9s  %-12v  %-12v  %s  %s\n"

// printer returns what prints an event. The heading comes with the first one.
func (c *call) printer() func(httpapi.Event) error {
	first := true
	return func(e httpapi.Event) error {
		if c.out.json() {
			return c.out.object(e)
		}
		text := ""
		if first {
			text = fmt.Sprintf(eventColumns, "INDEX", "EVENT", "EPOCH", "FORGOTTEN", "KEY", "OWNER")
		}
		first = false
		r := cmp.Or(e.Record, &tenure.Record{}) // none where events were missed
		text += fmt.Sprintf(eventColumns, e.Index, e.Event, r.Epoch, r.ForgottenAtEpoch, nameCell(r.Key), nameCell(r.Owner))
		return c.out.text(text)
	}
}
