package cli

import (
	"cmp"
	"context"
	"flag"
	osexec "os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"example.com/tenure/durable/sqlitedb"
	"example.com/tenure/fleet"
	"example.com/tenure/internal/host"
	"example.com/tenure/service"
)

var hostVerb = verb{
	name:    "host",
	summary: "run a service in any language as a replica of a fleet",
	help: `
Starts a node and the command, which serves HTTP on the Unix socket in TENURE_SOCKET.
Tenure opens tenants on demand, forwards each request to its tenant's replica, and
responds only while it holds the lease. Each tenant has a durable SQLite database and
an alarm. docs/guides/host.md describes the protocol. It needs Linux, or macOS for
development.

SIGTERM and SIGINT hand the tenants over, and then stop the command. If the command
exits or freezes, Tenure releases its leases and exits with code 1.

The flags from --admin on can also be set in variables, such as TENURE_ID.

  tenure host notes --route '/notes/{tenant}/' -- node app.js
`,
	prepare: prepareHost,
}

func prepareHost(c *call) action {
	var config host.Config
	name := c.operand("NAME", nil)
	c.tail, c.tailName = &config.Argv, "CMD [argument...]"
	c.add(flagRow{name: "route", value: "PATTERN", usage: "paths of tenants' requests, with {tenant}; a final slash includes subpaths; repeatable (default /NAME/{tenant}/)"}, func(text string) error {
		config.Routes = append(config.Routes, text)
		if !strings.Contains(text, "{tenant}") {
			return invalid("route", strconv.Quote(text), "a pattern with the wildcard {tenant}, such as /notes/{tenant}/")
		}
		return nil
	})
	header := c.text(flagRow{name: "tenant-header", value: "NAME", usage: "request header that names the tenant, instead of --route"}, nil)
	idle := c.duration("idle", "close a tenant after this long without a request", fleet.DefaultIdle, checkTimeout)
	maxOpen := c.count("max-open", "limit of open tenants on this replica (default 10000, or fewer if memory is short)", 0, 0, 10_000_000)
	cacheSize := c.size("cache-size", "disk space for the databases of closed tenants; 0 turns the cache off", "4GiB", 0)
	minFree := c.size("min-free", "space that the cache leaves free on the volume of --data, up to half of it", "1GiB", 1)
	localReads := c.toggle("local-reads", "respond without a store request if nothing was committed; a read then relies on the lease's clock alone")
	noDatabase := c.toggle("no-database", "keep no SQLite databases; the command must fence its own store by epoch")
	hello := c.duration("hello-timeout", "kill the command if it does not respond for this long", 30*time.Second, checkTimeout)
	alarmTimeout := c.duration("alarm-timeout", "reopen a tenant whose alarm call takes this long (default no limit)", -1, checkTimeout)
	replicaFlags := flag.NewFlagSet("", flag.ContinueOnError)
	config.Service = new(service.Options)
	_ = config.Service.Parse(replicaFlags, nil) // without arguments it only declares
	// Package flag takes a placeholder from the description, but here it has its own column.
	inWords := strings.NewReplacer("HOST:PORT,... ", "addresses ", "HOST:PORT ", "address ")
	replicaFlags.VisitAll(func(f *flag.Flag) {
		value, usage := flag.UnquoteUsage(f)
		usage = strings.TrimPrefix(usage, value+": ")
		if !slices.Contains([]string{"", "0", "0s", "false"}, f.DefValue) {
			usage += " (default " + f.DefValue + ")"
		}
		c.add(flagRow{name: f.Name, value: value, usage: inWords.Replace(usage)}, f.Value.Set)
	})
	return func(context.Context) (err error) {
		if len(config.Argv) == 0 {
			return c.usage("the command is missing: write it after '--'")
		} else if c.given("tenant-header") && (c.given("route") || strings.EqualFold(*header, "Host") || !regexp.MustCompile(`^[\w-]+$`).MatchString(*header)) {
			return c.usage("--tenant-header %q: must be a header's name other than Host, and cannot be combined with --route", *header)
		}
		if config.Path, err = osexec.LookPath(config.Argv[0]); err != nil {
			return notFound(err)
		}
		config.SQLite = sqlitedb.Config{CacheBytes: cmp.Or(*cacheSize, -1), MinFreeBytes: *minFree, LocalReads: *localReads}
		config.Name, config.TenantHeader, config.Service.Schemes = name.value, *header, linked.Schemes
		config.Idle, config.MaxOpen, config.NoDatabase, config.HelloTimeout = *idle, *maxOpen, *noDatabase, *hello
		config.AlarmTimeout = max(*alarmTimeout, 0)
		c.setenv(keyVariable, "") // or under 'tenure run', the host's supervisor would release that key
		config.Env = slices.DeleteFunc(c.env, func(entry string) bool {
			return strings.HasPrefix(entry, "TENURE_SOCKET=") || strings.HasPrefix(entry, "TENURE_HOST_SOCKET=") || strings.HasPrefix(entry, "TENURE_WATCHDOG_SOCKET=")
		})
		return host.Run(config)
	}
}
