// Package tenanterr holds the errors that package durable returns and package
// fleet acts on, so that neither has to import the other.
package tenanterr

import "errors"

var (
	// ErrBroken is fleet.ErrBroken and durable.ErrBroken.
	ErrBroken = errors.New("the tenant must be reopened")
	// ErrNoTenant is fleet.ErrNoTenant. durable.ErrNotFound matches it.
	ErrNoTenant = errors.New("the fleet has no such tenant")
)
