// Command notes is a multi-tenant service with on-demand tenants, durable state and
// deletion. The replicas in --peers embed a node of the lease cluster.
package main

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"example.com/tenure/service"
)

func main() {
	if err := run(service.SignalContext(), os.Args[1:]); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, args []string) error {
	// In your own service, omit Bootstrap: it is then manual beyond loopback.
	options := &service.Options{TTL: 3 * time.Second, Bootstrap: "auto", Data: "notes-data", Schemes: schemes}
	flags := flag.NewFlagSet("notes", flag.ExitOnError)
	// Ignore TENURE_TLS_*, which an operator's shell may set to the CLI's certificate.
	args = append([]string{"--tls-cert=", "--tls-key=", "--tls-ca=", "--tls-node-name="}, args...)
	idle := flags.Duration("idle", 5*time.Minute, "close a tenant after this long without a request")
	if err := options.Parse(flags, args); err != nil {
		return err
	}
	if flags.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q; see --help", strings.SplitAfter(flags.Arg(0), "://")[0]) // a URL may hold a password
	}
	if *idle != 0 && *idle < time.Millisecond {
		return fmt.Errorf("invalid --idle %v: must be at least 1ms", *idle)
	}
	options.Data = cmp.Or(options.Data, ".") // as in 0.2.0
	return serve(ctx, options, *idle)
}
