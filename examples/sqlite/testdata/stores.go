// This file lets an app use PostgreSQL and S3. Copy it beside main.go.
package main

import (
	"example.com/tenure/durable"
	"example.com/tenure/durable/remote/postgres"
	"example.com/tenure/durable/remote/s3"
	"example.com/tenure/service"
)

func withStores(o *service.Options) {
	o.Schemes = durable.Schemes{"postgres": postgres.Open, "postgresql": postgres.Open, "s3": s3.Open}
}
