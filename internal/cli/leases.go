package cli

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"reflect"
	"strconv"
	"strings"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/access"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/input"
	"example.com/tenure/internal/outcome"
)

// How tenures and records are printed.

// grant prints the answer to an acquire, a renewal, a release or a forget.
func (c *call) grant(g httpapi.Grant) error {
	state := "free"
	if g.Record.Held {
		state = "held"
	}
	heading, cells := recordColumns(g.Record)
	return show(c.out, table{append(heading, "STATE", "TTL"), [][]string{append(cells, state, millis(g.TTLMillis))}}, g)
}

// only prints the result of a request with one item.
func (c *call) only(results []httpapi.Result) error {
	if err := results[0].Err; err != nil {
		return err
	}
	return c.grant(results[0].Grant)
}

// leases prints records as a node sees them.
func (c *call) leases(leases []httpapi.Lease) error {
	return show(c.out, leaseTable(leases), leases...)
}

func leaseTable(leases []httpapi.Lease) table {
	heading, _ := recordColumns(tenure.Record{})
	t := table{heading: append(heading, "STATE", "TTL", "REMAINING")}
	for _, l := range leases {
		_, cells := recordColumns(l.Record)
		t.rows = append(t.rows, append(cells, state(l), millis(l.TTLMillis), millis(l.RemainingMillis)))
	}
	return t
}

// state returns what a node makes of a record: held, expired (anybody may take
// the key over, but its owner can still renew) or free.
func state(l httpapi.Lease) string {
	switch {
	case !l.Record.Held:
		return "free"
	case l.Expired:
		return "expired"
	}
	return "held"
}

// recordColumns returns a record's fields as cells, each under the first word of its
// name in JSON. Held is not among them: the state tells it.
func recordColumns(r tenure.Record) (heading, cells []string) {
	fields := reflect.ValueOf(r)
	for i := range fields.NumField() {
		switch field := fields.Field(i).Interface().(type) {
		case string:
			cells = append(cells, nameCell(field))
		case uint64:
			cells = append(cells, strconv.FormatUint(field, 10))
		default:
			continue
		}
		name, _, _ := strings.Cut(fields.Type().Field(i).Tag.Get("json"), "_")
		heading = append(heading, strings.ToUpper(name))
	}
	return heading, cells
}

func nameCell(text string) string {
	if text == "" {
		return "-"
	}
	return tenure.Quote(text)
}

// millis returns a number of milliseconds as a cell, which is empty for 0.
func millis(n int64) string {
	if n == 0 {
		return ""
	}
	return (time.Duration(n) * time.Millisecond).String()
}

var acquireVerb = verb{
	name:    "acquire",
	summary: "acquire a key",
	help: `
Prints the tenure's epoch. Pass it to renew, release and forget, and store it
with every write as the fencing token.

If the key is held, the command names the owner and exits with 3. With --wait it
joins a first-come, first-served queue instead.

The owner must stop its work within the TTL, counted from when the request was
sent, not from the response. 'tenure run' does this for a command.

After exit code 5 the key may have been acquired. The message has the request
ID: retry with it, which is always safe, or release by it.

  tenure acquire tenant-1 --owner replica-7/1 --ttl 30s
  tenure acquire tenant-1 --owner replica-8/1 --wait 1m -o json
`,
	prepare: func(c *call) action {
		key, owner, ttl, wait := c.key(), c.owner(), c.ttl(), c.wait()
		id := c.requestID("idempotency key: a retry with the same ID is the same acquire (default random)")
		oneOff := c.oneOff()
		where := c.place()
		return func(ctx context.Context) error {
			if *id == "" {
				*id = rand.Text()
			}
			request := httpapi.AcquireRequest{Key: key.value, Owner: *owner, RequestID: *id,
				TTLMillis: ttl.Milliseconds(), WaitMillis: wait.Milliseconds(), OneOff: *oneOff}
			until := time.Now().Add(*wait)
			return where.ask(ctx, *wait, func(ctx context.Context, client *httpapi.Client) error {
				var grant httpapi.Grant
				err := persist(ctx, "acquire", key.value, func() (err error) {
					grant, err = client.Acquire(ctx, request)
					request.WaitMillis = max(0, time.Until(until).Milliseconds()) // of the next attempt
					return err
				})
				if err != nil {
					return unfinished(err, request)
				}
				return c.grant(grant)
			})
		}
	},
}

// persistInterval is between two attempts of a call.
const persistInterval = 100 * time.Millisecond

// persist makes a call that can be repeated until it has an answer, or ctx ends:
// the node that had it may have died, and the next one carries it out. A call
// that reached nobody is not made again, unless one before it did.
func persist(ctx context.Context, command, key string, attempt func() error) error {
	var before *tenure.UnavailableError // an attempt that may have been carried out
	for {
		err := explainTTL(attempt())
		var now *tenure.UnavailableError
		switch {
		case !errors.As(err, &now):
			if before != nil && variesByAttempt(err) {
				return outcome.AfterUnknown(command, key, 0, err)
			}
			return err
		case now.MaybeApplied:
			if before == nil || ctx.Err() == nil { // else it only says that time was up
				before = now
			}
		case before == nil:
			return err
		}
		select {
		case <-time.After(persistInterval):
		case <-ctx.Done():
		}
		if ctx.Err() != nil {
			return before
		}
	}
}

// variesByAttempt reports whether another node, or an earlier attempt, may have accepted
// the request that err refuses.
func variesByAttempt(err error) bool {
	var refused *tenure.InvalidError
	return errors.Is(err, tenure.ErrHeld) || errors.Is(err, tenure.ErrQuota) || errors.As(err, &refused) && refused.Field == access.Field
}

// explainTTL restates a node's refusal of ttl_ms in terms of --ttl.
func explainTTL(err error) error {
	var refused *tenure.InvalidError
	if !errors.As(err, &refused) || refused.Field != "ttl_ms" {
		return err
	}
	var asked, least, most int64
	if _, unknown := fmt.Sscanf(refused.Value+" "+refused.Bound, "%d from %d to %d", &asked, &least, &most); unknown != nil {
		return err
	}
	return &rewordedError{err, fmt.Sprintf("--ttl %s: must be at most %s, the cluster's largest TTL: raise that with 'tenure cluster --largest-ttl'", millis(asked), millis(most))}
}

// A rewordedError replaces the text of an error, but not its JSON form or exit code.
type rewordedError struct {
	err  error
	text string
}

func (e *rewordedError) Error() string { return e.text }
func (e *rewordedError) Unwrap() error { return e.err }

// An unfinishedError is an acquire that may have been carried out, and can be
// found out about under its request id.
type unfinishedError struct {
	request httpapi.AcquireRequest
	err     error
}

// unfinished adds the request id to an error that leaves the outcome open.
func unfinished(err error, request httpapi.AcquireRequest) error {
	var unavailable *tenure.UnavailableError
	if errors.As(err, &unavailable) && unavailable.MaybeApplied {
		return &unfinishedError{request, err}
	}
	return err
}

func (e *unfinishedError) Error() string { return e.err.Error() }

func (e *unfinishedError) Unwrap() error { return e.err }

// hint says how to find out.
func (e *unfinishedError) hint() string {
	return fmt.Sprintf("retry with --request-id %[1]s, which is safe, or release the key: tenure release --owner %[2]s --request-id %[1]s -- %[3]s",
		input.ShellQuote(e.request.RequestID), input.ShellQuote(e.request.Owner), input.ShellQuote(e.request.Key))
}

var renewVerb = verb{
	name:    "renew",
	summary: "renew a tenure",
	help: `
Extends the tenure by its TTL. A renewal never shortens the TTL; the output has
the effective one. An expired tenure can be renewed until another owner takes
the key over.

Exit code 4 is final: the tenure is over, and its owner must stop.

  tenure renew tenant-1 --owner replica-7/1 --epoch 4 --ttl 30s
`,
	prepare: func(c *call) action {
		key, owner, epoch, ttl := c.key(), c.owner(), c.epoch(true), c.ttl()
		return asking(c.place(), func(client *httpapi.Client, ctx context.Context) (results []httpapi.Result, err error) {
			err = persist(ctx, "renew", key.value, func() error {
				results, err = client.Renew(ctx, httpapi.RenewRequest{Owner: *owner, TTLMillis: ttl.Milliseconds(),
					Tenures: []httpapi.Tenure{{Key: key.value, Epoch: httpapi.Epoch(*epoch)}}})
				if err != nil {
					return err
				}
				return results[0].Err
			})
			return results, err
		}, c.only)
	},
}

var releaseVerb = verb{
	name:    "release",
	summary: "end a tenure and free the key",
	help: `
Identify the tenure by its epoch or, if acquire got no response, by its request
ID. Stop all work on the key first: the next owner can start before this command
returns. If a process is certainly dead, releasing its tenure saves the wait for
its TTL. 'tenure get' shows the owner and the epoch. To take a tenant from a
running replica, use 'tenure fleet NAME move' instead; release warns about that.

--forget also declares the data of this and all earlier epochs dead. The key
keeps a record while the forgotten floor is stopped, as it is in a new cluster.
For a key that should leave no record, acquire it with --one-off.

Exit code 4 means that the tenure was already over, which includes a retry of a
release that succeeded. With --request-id it means that no such tenure exists
now: a delayed acquire can still create one, for one TTL.

  tenure release tenant-1 --owner replica-7/1 --epoch 4
`,
	prepare: func(c *call) action {
		key, owner, epoch := c.key(), c.owner(), c.epoch(false)
		id := c.requestID("request ID of the acquire, instead of --epoch")
		forget := c.toggle("forget", "also declare the data of this and all earlier epochs dead; requires --epoch")
		where := c.place()
		c.afterwards(func() error {
			switch {
			case *epoch == 0 && *id == "":
				return c.usage("--epoch N is missing (or --request-id ID)")
			case *epoch != 0 && *id != "":
				return c.usage("--epoch and --request-id are mutually exclusive")
			case *forget && *epoch == 0:
				return c.usage("--forget needs --epoch N")
			}
			return nil
		})
		return asking(where, func(client *httpapi.Client, ctx context.Context) ([]httpapi.Result, error) {
			key.value = httpapi.Unmask(ctx, apiLister{client}, key.value)
			results, err := client.Release(ctx, httpapi.ReleaseRequest{Owner: *owner, Forget: *forget,
				Tenures: []httpapi.Ending{{Key: key.value, Epoch: httpapi.Epoch(*epoch), RequestID: *id}}})
			if err == nil && results[0].Err == nil {
				c.warnIfLive(ctx, client, key.value, *owner)
			}
			return results, err
		}, c.only)
	},
}

var forgetVerb = verb{
	name:    "forget",
	summary: "declare the stored data of a held key dead",
	help: `
No later owner reads data written under this or an earlier epoch. Stop writing
first: later writes under this epoch are lost too. The tenure continues until it
is released.

Exit code 4 means that the tenure is over. If an earlier attempt exited with 5,
it succeeded only if the key's forgotten epoch, which 'tenure get' shows
(forgotten_at_epoch in JSON), is at least the tenure's epoch.

  tenure forget tenant-1 --owner replica-7/1 --epoch 4
`,
	prepare: func(c *call) action {
		key, owner, epoch := c.key(), c.owner(), c.epoch(true)
		return asking(c.place(), func(client *httpapi.Client, ctx context.Context) (httpapi.Grant, error) {
			return client.Forget(ctx, httpapi.ForgetRequest{Key: key.value, Owner: *owner, Epoch: httpapi.Epoch(*epoch)})
		}, c.grant)
	},
}

var getVerb = verb{
	name:    "get",
	summary: "show the owner of a key",
	help: `
The read is linearizable. STATE is held, free or expired. Anyone can acquire an
expired key, and until then its owner can renew it. Expiry and REMAINING are
measured on the clock of the responding node.

A key without a record is shown as free, with the epoch that its next tenure
will exceed.

  tenure get tenant-1
`,
	prepare: func(c *call) action {
		key := c.key()
		return asking(c.place(), func(client *httpapi.Client, ctx context.Context) ([]httpapi.Lease, error) {
			lease, err := client.Get(ctx, httpapi.Unmask(ctx, apiLister{client}, key.value))
			if err == nil && lease.Record.Owner == "" && !strings.Contains(key.value, "/t/") {
				c.out.note("%s has no record; the key of a fleet's tenant is FLEET/t/TENANT", tenure.Quote(key.value))
			}
			return []httpapi.Lease{lease}, err
		}, c.leases)
	},
}
