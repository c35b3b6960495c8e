package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/node"
)

// initTimeout leaves time for nodes that have just started, and for an election.
const initTimeout = 30 * time.Second

var initVerb = verb{
	name:    "init",
	summary: "create a cluster from replicas with seeds, or with --bootstrap manual",
	help: `
Run init once: against any replica with --seeds, or against any node in --peers
when all of those nodes are running.
If the cluster already exists, init changes nothing and exits with code 0.
It fails if the seeds lead to two clusters.

Never run init automatically at startup: nodes that start without their volumes
would form a second cluster. After the loss of all data, first stop all holders
or wait for the old cluster's largest TTL.

  tenure init --addr 127.0.0.1:7400
`,
	prepare: func(c *call) action {
		p := c.address()
		p.timeout = c.duration("timeout", "how long to wait for the listed nodes and the first election", initTimeout, func(d time.Duration) error {
			if d <= 0 || d > tenure.MaxWait {
				return invalid("timeout", d.String(), fmt.Sprintf("more than 0s, at most %v", tenure.MaxWait))
			}
			return nil
		})
		return p.asks(func(ctx context.Context, client *httpapi.Client) error {
			result, err := initWhenListening(ctx, client)
			if result.Warning != "" {
				c.warn(result.Warning)
			}
			switch {
			case err != nil:
				return err
			case result.Created:
				return c.did(result, "created cluster %s", result.ClusterID)
			}
			return c.did(result, "cluster %s already exists; nothing changed", result.ClusterID)
		})
	},
}

// initWhenListening waits for a node that is still starting. It polls the status, because an init
// whose connection breaks has an unknown outcome.
func initWhenListening(ctx context.Context, client *httpapi.Client) (httpapi.InitResponse, error) {
	const pause = 200 * time.Millisecond
	deadline, _ := ctx.Deadline()
	for {
		_, err := client.Status(ctx)
		if !mayBeStarting(err) {
			return client.Init(ctx)
		}
		if time.Until(deadline) < 2*pause { // The deadline would replace the cause.
			return httpapi.InitResponse{}, err
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return httpapi.InitResponse{}, err
		}
	}
}

// mayBeStarting reports whether a connection has failed without a response. Before a node listens,
// connections can be accepted and closed by a TCP proxy, or by a service that checks that its port is free.
func mayBeStarting(err error) bool {
	var network *net.OpError
	if errors.As(err, &network) {
		return network.Op == "dial" || network.Op == "read" || network.Op == "write" // A TLS alert is a response.
	}
	// Package net/http does not export the error for a connection that closes before the request is written.
	return errors.Is(err, io.EOF) || err != nil && strings.Contains(err.Error(), "server closed idle connection")
}

// bootstrapFlags declares the flags of serve that control when a cluster may start.
func (c *call) bootstrapFlags(cfg *node.Config) {
	c.text(flagRow{name: "bootstrap", value: "auto|manual",
		usage: "whether empty nodes create a cluster automatically or wait for 'tenure init'; use manual in production (default auto)"}, func(text string) error {
		mode := strings.ToLower(strings.TrimSpace(text))
		if mode != "auto" && mode != "manual" {
			return invalid("bootstrap", strconv.Quote(text), "auto or manual")
		}
		cfg.ManualBootstrap = mode == "manual"
		return nil
	})
}
