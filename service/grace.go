package service

import (
	"context"
	"flag"
	"time"

	"example.com/tenure/fleet"
)

// afterGrace is the least time that a shutdown needs to hand over and close, once the
// grace period has passed.
const afterGrace = 10 * time.Second

// allowForGrace extends the default ShutdownTimeout, and warns about one that is too short.
func (r *Replica) allowForGrace() {
	o := &r.options
	needed := o.ShutdownDelay + o.Grace + afterGrace
	switch {
	case o.Grace == 0:
	case o.defaultTimeout:
		o.ShutdownTimeout += o.Grace
	case o.ShutdownTimeout < needed:
		r.log.Warn("--shutdown-timeout is too short for --grace, so a shutdown can cut running work off",
			"shutdown_timeout", o.ShutdownTimeout, "grace", o.Grace, "needed", needed)
	}
}

// allowFor extends the default ShutdownTimeout for a program that has raised a limit of 5 s,
// because its Run or its Close needs that long.
func (r *Replica) allowFor(limit time.Duration) {
	if r.options.defaultTimeout {
		r.options.ShutdownTimeout += max(limit-fleet.DefaultPatience, 0)
	}
}

// drainTimeout returns the part of ShutdownTimeout that is not reserved for closing.
func (o *Options) drainTimeout() time.Duration {
	shared := o.ShutdownTimeout
	if shared > o.Grace {
		shared -= o.Grace
	}
	return o.ShutdownTimeout - shared/closeShare
}

// awaitUpgrades gives the WebSockets that pass through this replica their grace period. The
// server's Shutdown, which must have returned, does not wait for them.
func (r *Replica) awaitUpgrades(ctx context.Context) {
	if r.options.Grace == 0 {
		return
	}
	closed := make(chan struct{})
	go func() {
		r.upgrades.Wait()
		close(closed)
	}()
	select {
	case <-closed:
	case <-r.fleet.Drained().Done():
	case <-ctx.Done():
	}
}

// A defaulted is a flag that records whether it still has its default.
type defaulted struct {
	flag.Getter
	isDefault *bool
}

func (d defaulted) String() string {
	if d.Getter == nil { // package flag asks the zero value
		return ""
	}
	return d.Getter.String()
}

func (d defaulted) Set(text string) error {
	*d.isDefault = false
	return d.Getter.Set(text)
}
