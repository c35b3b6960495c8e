// Package tenanterr holds the errors that fleet shares with durable and jepsen-lite,
// so that none has to import another for them.
package tenanterr

import "errors"

var (
	// ErrBroken is fleet.ErrBroken and durable.ErrBroken.
	ErrBroken = errors.New("the tenant must be reopened")
	// ErrNoTenant is fleet.ErrNoTenant. durable.ErrNotFound matches it.
	ErrNoTenant = errors.New("the fleet has no such tenant")
	// ErrQuarantined is why a quarantined tenant is refused. jepsen-lite recognizes
	// its text in the responses of a service.
	ErrQuarantined = errors.New("the tenant has crashed replicas and is quarantined")
)
