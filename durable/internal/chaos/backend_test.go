package main

import "example.com/tenure/durable"

// openBackend is replaced by .ci/checks/durable to test PostgreSQL and S3.
func openBackend(location string) (durable.Backend, error) {
	return durable.Dir(location), nil
}
