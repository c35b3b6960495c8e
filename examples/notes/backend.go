package main

import "example.com/tenure/durable"

// openBackend interprets --store. Replace this file to use PostgreSQL or S3.
func openBackend(location string) (durable.Backend, error) {
	return durable.Dir(location), nil
}
