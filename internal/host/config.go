// Package host implements 'tenure host': a replica of an on-demand fleet whose tenants
// are served by another process, the application, over HTTP on a Unix socket.
// docs/guides/host.md documents the protocol, and internal/host/README.md the rules.
package host

import (
	"time"

	"example.com/tenure/durable/sqlitedb"
	"example.com/tenure/service"
)

// A Config describes one host. Its fields are the arguments of 'tenure host'.
type Config struct {
	Name, TenantHeader string
	Routes             []string
	Idle, HelloTimeout time.Duration
	AlarmTimeout       time.Duration
	MaxOpen            int // 0 for as many as fit into memory
	NoDatabase         bool
	SQLite             sqlitedb.Config // without Dir
	Service            *service.Options
	Path               string // with Argv and Env, starts the application
	Argv, Env          []string
}
