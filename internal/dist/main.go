// Command dist is cmd/tenure with the PostgreSQL and S3 backends. .ci/release builds the
// released binaries from it. It is a module of its own, so that the root module requires
// neither pgx nor the AWS SDK.
package main

import (
	"example.com/tenure/durable"
	"example.com/tenure/durable/remote/postgres"
	"example.com/tenure/durable/remote/s3"
	"example.com/tenure/internal/cli"
)

func main() {
	cli.Main(cli.Linked{
		Schemes: durable.Schemes{"postgres": postgres.Open, "postgresql": postgres.Open, "s3": s3.Open},
	})
}
