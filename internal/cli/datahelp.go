package cli

import (
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"
)

// A dataTopic is the help of one action. Its usage and its flags come from dataActions.
type dataTopic struct{ name, summary, text string }

var dataTopics = []dataTopic{
	{"list", "list the keys with their sizes", `
Prints each key's size, records, epoch, and the size of its history.

  tenure data list --store /var/lib/notes/store
`},
	{"show", "describe one key or the store", `
Prints a key's size, records and epoch. Without KEY, it prints the store's identity.

  tenure data show ann --history
`},
	{"export", "write tenants to files", `
Writes a SQLite key to a file, and any other key to a new directory. With --all, it
keeps one SQLite file per tenant in DIR. Repeat that command to update the files.

  tenure data export ann before.db --at "10m ago"
  tenure data export --all reports
`},
	{"verify", "check every checksum", `
Reads the whole store, and names each damaged key. The exit code is then 1.

  tenure data verify --store /backup/notes
`},
	{"copy", "back up or move a store", `
Copies each key's current state, without its history, while the fleet runs. TO must
be empty or an earlier copy. Repeat the command to update the copy or to resume.

  tenure data copy /var/lib/notes/store /backup/notes
`},
	{"sweep", "delete expired history now", `
Deletes the history and the kept copies that have expired. A service does so daily.
In case a clock is wrong, it keeps what has expired since the last sweep. If this host's
clock is right, and no replica's was behind, --trust-clock deletes that too.

  tenure data sweep
`},
	{"retention", "show or set how long earlier states are kept", `
A restore needs a retention that was set before the mistake. PERIOD is off, or a
length such as 12h, 30d or 6mo.

  tenure data retention 30d
`},
	{"compression", "show or set whether the history is compressed", `
Compression saves space in the store. A new store has it turned on.

  tenure data compression on
`},
	{"keep-deleted", "show or set how long a deletion can be undone", `
Later deletions keep a copy of the tenant's last state for PERIOD. With off, a
deletion erases the tenant immediately.

  tenure data keep-deleted 30d
`},
	{"deleted", "list the kept copies of deleted tenants", `
Lists the copies that 'tenure data undelete' can bring back.

  tenure data deleted ann
`},
	{"undelete", "bring a deleted tenant back", `
Restores a tenant from its kept copy, unless its name is in use. Its overdue jobs
run immediately. --at selects the first deletion since that time.

  tenure data undelete ann
`},
	{"purge", "delete the kept copies of a deleted tenant", `
The deletion can then no longer be undone. Running replicas remove their cached
files of the tenant within 5 minutes.

  tenure data purge ann
`},
	{"restore", "return tenants to an earlier state or a backup", `
Restores tenants to the time of --at, or one tenant from the store of --from, while
the fleet runs. Later writes are discarded, and jobs run again. With a retention,
it prints the command that undoes it. For the lease cluster, see 'tenure restore'.

A restore of many tenants is a run, which the store records and --run continues. It
prints one line per tenant, TENANT BOOKMARK, which --tenants accepts.

  tenure data restore ann --at "10m ago"
  tenure data restore ann --from /backup/notes
  tenure data restore --all --at "2025-01-31 03:12" --dry-run
  tenure data restore --run r1k3x7ab --undo
`},
	{"import", "replace a tenant's database with a SQLite file", `
Replaces or creates the tenant. Writes after the file was exported are discarded,
so prefer 'tenure data edit' for a repair.

  tenure data import ann ann.db
`},
	{"edit", "change databases with a command such as sqlite3", `
COMMAND gets a copy of the database in place of the whole argument {}, and in
$TENURE_DATABASE. Without {}, the file is the first argument of sqlite3, and the
last of other commands. The tenant is unavailable until the command exits. If it
fails, nothing changes.

An edit of many tenants is a run, which the store records. After a failure, --run
edits only the remaining tenants, also with a corrected command.

  tenure data edit ann -- sqlite3 {} "DELETE FROM _tenure_jobs WHERE id = 7"
  tenure data edit --all -- sqlite3 -bail {} < fix.sql
`},
	{"adopt", "make a store the fleet's", `
Binds the fleet to this store, for example to a copy. No replica may be in the fleet.

  tenure data adopt --store /new/notes/store
`},
	{"wake", "wake each tenant once", `
Lets the fleet find its tenants' alarms, for example after it has adopted a backup.

  tenure data wake
`},
}

// offlineActions do not contact the cluster.
var offlineActions = []string{"list", "show", "export", "verify", "copy", "deleted", "purge"}

func dataOverview() string {
	var text strings.Builder
	text.WriteString("\n")
	for _, t := range dataTopics {
		fmt.Fprintf(&text, "  %-13s %s\n", t.name, t.summary)
	}
	fmt.Fprintf(&text, `
Run 'tenure help data ACTION' for an action's flags and examples.

A STORE is a directory, postgres://USER@HOST/DATABASE or s3://BUCKET/PREFIX.
URLs need a released binary. These actions do not contact the cluster:
%s.

The exit code is 1 if a key is damaged or fails, after all others were handled.
`, strings.Join(offlineActions, ", "))
	return text.String()
}

// dataHelp returns the help of the action that the arguments name, or else the overview.
func dataHelp(c *call, args []string) string {
	first := c.firstOperand(args)
	i := slices.IndexFunc(dataTopics, func(t dataTopic) bool { return t.name == first })
	if i < 0 {
		return "usage: " + c.synopsis() + "\n" + dataOverview()
	}
	topic := dataTopics[i]
	var text strings.Builder
	fmt.Fprintf(&text, "usage: %s\n%s\nflags:\n", strings.Join(topic.synopses(c), "\n       "), topic.text)
	w := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	for _, row := range c.rows {
		if topic.takes(row.name) {
			fmt.Fprintf(w, "  %s\t%s\n", row.syntax(), row.usage)
		}
	}
	_ = w.Flush() // a strings.Builder does not fail
	return text.String()
}

// firstOperand skips flags and their values.
func (c *call) firstOperand(args []string) string {
	isValue := false
	for _, arg := range args {
		if !isValue && !strings.HasPrefix(arg, "-") {
			return arg
		}
		f := c.set.Lookup(strings.TrimLeft(arg, "-"))
		isValue = !isValue && f != nil && !f.Value.(setter).toggle
	}
	return ""
}

// synopses returns a line for each form of the action.
func (t dataTopic) synopses(c *call) (lines []string) {
	for _, a := range slices.Backward(dataActions) {
		if a.name != t.name {
			continue
		}
		words := append([]string{"tenure data", a.name}, a.operands...)
		for _, row := range c.rows {
			if row.name == a.form || row.name == "from" && a.takes("from") {
				words = append(words, row.syntax())
			}
		}
		words = append(words, "[flags]")
		if a.name == "edit" {
			words = append(words, "-- COMMAND")
		}
		lines = append(lines, strings.Join(words, " "))
	}
	return lines
}

// takes reports whether a flag applies to the action.
func (t dataTopic) takes(flag string) bool {
	if !slices.ContainsFunc(dataActions, func(a dataAction) bool { return a.takes(flag) }) { // a common flag
		return flag == "output" || !slices.Contains(offlineActions, t.name)
	}
	return slices.ContainsFunc(dataActions, func(a dataAction) bool { return a.name == t.name && a.takes(flag) })
}

func (a dataAction) takes(flag string) bool { return flag == a.form || slices.Contains(a.flags, flag) }
