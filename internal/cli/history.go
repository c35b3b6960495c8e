package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"example.com/tenure"
	"example.com/tenure/internal/history"
	"example.com/tenure/internal/httpapi"
)

var historyVerb = verb{
	name:    "history",
	summary: "show who owned a key when, and why it moved",
	help: `
Changes are listed newest first, in local time. The key of a fleet's tenant is
FLEET/t/TENANT. With --at, the first line names the owner at that time, and the
table starts with the next change.

Each node keeps its own history. A row with the cause "gap" marks a period that
the responding node did not record; another node may have it (see --addr).

  tenure history ledger/t/acme
  tenure history ledger/t/acme --at 03:12
`,
	prepare: prepareHistory,
}

const historyLayout = "2006-01-02T15:04:05.000Z07:00"

func prepareHistory(c *call) action {
	var q history.Query
	key := c.key()
	c.add(flagRow{name: "at", value: "TIME", usage: `show the owner at a time: 03:12, "2025-01-31 03:12", RFC 3339 or "90m ago"`}, func(text string) (err error) {
		q.At, err = c.instant("at", text)
		return err
	})
	c.add(flagRow{name: "before", value: "INDEX", usage: "only changes before this log index, to continue a listing"}, func(text string) (err error) {
		if q.Before, err = strconv.ParseUint(strings.TrimSpace(text), 10, 64); err != nil {
			return invalid("before", strconv.Quote(text), "a log index")
		}
		return nil
	})
	limit := c.count("limit", fmt.Sprintf("number of changes (default %d)", httpapi.DefaultHistory), httpapi.DefaultHistory, 1, history.MaxLimit)
	return asking(c.place(), func(client *httpapi.Client, ctx context.Context) (history.Page, error) {
		q.Key, q.Limit = httpapi.Unmask(ctx, apiLister{client}, key.value), *limit
		return client.History(ctx, q)
	}, func(page history.Page) error { return c.history(q, page) })
}

func (c *call) history(q history.Query, page history.Page) error {
	if c.out.json() {
		return c.out.object(page)
	}
	if !q.At.IsZero() {
		if err := c.out.text(fmt.Sprintf("At %s: %s\n\n", q.At.Local().Format(historyLayout), describeOwner(page.At))); err != nil {
			return err
		}
	}
	events := page.Events
	if page.Next != nil && q.Before == 0 {
		events = slices.Insert(events, 0, *page.Next)
	}
	err := c.out.table(historyTable(events))
	switch {
	case page.Before != 0:
		c.out.note("there are older changes: continue with --before %d", page.Before)
	case !slices.ContainsFunc(events, func(e history.Event) bool { return e.Cause != history.Gap }):
		c.out.note("no change of %s is recorded; the key of a fleet's tenant is FLEET/t/TENANT", tenure.Quote(q.Key))
	}
	return err
}

func describeOwner(t *history.Tenure) string {
	switch {
	case t == nil:
		return "unknown, because this node's history has a gap"
	case t.Owner == "":
		return "no owner"
	}
	return fmt.Sprintf("held by %s at epoch %d", tenure.Quote(t.Owner), t.Epoch)
}

func historyTable(events []history.Event) table {
	t := table{heading: []string{"TIME", "FROM", "TO", "EPOCH", "CAUSE"}}
	for _, e := range events {
		epoch := ""
		if e.Cause != history.Gap {
			epoch = strconv.FormatUint(cmp.Or(e.To.Epoch, e.From.Epoch), 10)
		}
		e.Since = e.Since.Local()
		t.rows = append(t.rows, []string{e.Time.Local().Format(historyLayout), nameCell(e.From.Owner), nameCell(e.To.Owner), epoch, e.Explain()})
	}
	return t
}
