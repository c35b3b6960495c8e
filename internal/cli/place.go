package cli

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"example.com/tenure/auth"
	"example.com/tenure/client"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/input"
)

// A place is where the cluster is, as --addr or TENURE_ADDR say.
type place struct {
	addrs   []string
	timeout *time.Duration // nil if nothing limits the call
	tls     *auth.TLS      // without credentials for plain text
	token   *string
}

// client returns a client of the API.
func (p *place) client() (*httpapi.Client, error) {
	client, err := httpapi.NewClient(p.addrs...)
	if err == nil && p.tls.Credentials != nil {
		client.Secure(p.tls)
		client.SetToken(*p.token)
	}
	return client, err
}

// dial returns a client of the binary protocol.
func (p *place) dial() (*client.Client, error) {
	secure := *p.tls
	secure.Token = *p.token
	return client.Dial(client.Config{Addrs: p.addrs, TLS: orNil(&secure)})
}

// place declares --addr and --timeout.
func (c *call) place() *place {
	p := c.address()
	p.timeout = c.timeout("how long to wait for a response")
	return p
}

// tokenVariable is the environment variable for --token.
const tokenVariable = "TENURE_TOKEN"

// address declares --addr and the flags for credentials.
func (c *call) address() *place {
	p := &place{}
	given := c.list(flagRow{name: "addr", value: "HOST:PORT,...",
		usage: fmt.Sprintf("node addresses (default $%s, or %s)", addrVariable, defaultAddr)})
	p.token = c.text(flagRow{name: "token", value: "TOKEN", usage: "API token, used with --tls-ca (default $" + tokenVariable + ")"}, nil)
	c.afterwards(func() error {
		*p.token = strings.TrimSpace(cmp.Or(*p.token, c.lookup(tokenVariable)))
		if *p.token != "" {
			c.setenv(tokenVariable, *p.token) // the supervisor of 'tenure run' releases the key with it
		}
		return nil
	})
	p.tls = c.tlsOrToken(p.token)
	c.afterwards(func() (err error) {
		what, items := "--addr", *given
		if !c.given("addr") {
			what, items = addrVariable, input.Split(cmp.Or(c.lookup(addrVariable), defaultAddr))
		}
		if c.given("token") && p.tls.Credentials == nil {
			return c.usage("--token requires --tls-ca: a token is never sent in plain text")
		}
		if len(items) == 0 {
			return c.refuse(what, invalid("addr", `""`, "HOST:PORT"))
		}
		p.addrs, err = input.Addrs("addr", items)
		c.setenv(addrVariable, strings.Join(p.addrs, ","))
		return cmp.Or(c.refuse(what, err), c.checkScheme(what, items.String(), p.tls))
	})
	return p
}

// checkScheme refuses to use plain text for an https address.
func (c *call) checkScheme(what, addrs string, secure *auth.TLS) error {
	if secure.Credentials == nil && input.WantsTLS(addrs) {
		return c.usage("%s has an https address, but TLS is not configured: set --tls-cert, --tls-key and --tls-ca", what)
	}
	return nil
}

// asking returns the action that tells what a node answers in the time that --timeout
// gives. What it asks may be a method of the client.
func asking[T any](p *place, ask func(client *httpapi.Client, ctx context.Context) (T, error), tell func(T) error) action {
	return p.asks(func(ctx context.Context, client *httpapi.Client) error {
		answer, err := ask(client, ctx)
		if err != nil {
			return err
		}
		return tell(answer)
	})
}

// asks returns the action that calls ask as place.ask does, in the time that --timeout gives.
func (p *place) asks(ask func(ctx context.Context, client *httpapi.Client) error) action {
	return func(ctx context.Context) error { return p.ask(ctx, 0, ask) }
}

// ask makes calls of the API. They may take as long as --timeout says, and
// longer by extra.
func (p *place) ask(ctx context.Context, extra time.Duration, ask func(ctx context.Context, client *httpapi.Client) error) error {
	client, err := p.client()
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(ctx, *p.timeout+extra)
	defer cancel()
	return ask(ctx, client)
}
