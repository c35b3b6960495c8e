// Command counter keeps a durable counter for each tenant.
package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"log"
	"net/http"
	"strings"

	"example.com/tenure/durable"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/service"
)

func main() {
	ctx, options := service.SignalContext(), service.Parse()
	if flag.NArg() > 0 {
		log.Fatal("unexpected arguments after the flags; see --help")
	}
	r, err := service.Start(ctx, "counter", options)
	if err != nil {
		log.Fatal(err)
	}
	f, err := service.Join(ctx, r, fleet.Config[*counter]{
		Tenants: fleet.OnDemand(fleet.Demand{}),
		Open: func(ctx context.Context, tenant string, lease *holder.Lease) (c *counter, err error) {
			c = new(counter)
			c.log, err = r.Store().Open(ctx, tenant, lease, durable.Options{
				Create: true, Apply: c.apply, Snapshot: c.snapshot, Restore: c.restore,
			})
			return c, err
		},
		Close: func(c *counter) error { return c.log.Close() },
	})
	if err != nil {
		log.Fatal(err)
	}
	mux := http.NewServeMux()
	mux.Handle("POST /count/{tenant}", f.Handle(fleet.PathValue("tenant"), increment))
	if err := r.Serve(ctx, mux); err != nil {
		log.Fatal(err)
	}
}

// A counter is one tenant's state.
type counter struct {
	log   *durable.Log
	value int
}

func (c *counter) apply(uint64, []byte) error      { c.value++; return nil }
func (c *counter) snapshot() (io.Reader, error)    { return strings.NewReader(fmt.Sprint(c.value)), nil }
func (c *counter) restore(r io.Reader) (err error) { _, err = fmt.Fscan(r, &c.value); return err }

// increment responds with the value once the increment is durable.
func increment(w http.ResponseWriter, r *http.Request, c *counter) error {
	if _, err := c.log.Append(r.Context(), []byte("+")); err != nil {
		return err
	}
	return c.log.Read(r.Context(), func(uint64) error { _, err := fmt.Fprintln(w, c.value); return err })
}
