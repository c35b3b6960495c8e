package main

import (
	"example.com/tenure/durable"
	"example.com/tenure/durable/remote/postgres"
	"example.com/tenure/durable/remote/s3"
)

var schemes = durable.Schemes{"postgres": postgres.Open, "postgresql": postgres.Open, "s3": s3.Open}
