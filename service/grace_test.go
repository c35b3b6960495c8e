package service

import (
	"flag"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure/internal/logqueue"
)

func TestShutdownTimeoutAllowsForTheGrace(t *testing.T) {
	for _, c := range []struct {
		args           string
		timeout, drain time.Duration
		warns          bool
	}{
		{"", 30 * time.Second, 25 * time.Second, false},
		{"--grace 5m", 330 * time.Second, 325 * time.Second, false},
		{"--grace 5m --shutdown-timeout 6m", 6 * time.Minute, 350 * time.Second, false},
		{"--grace 5m --shutdown-timeout 30s", 30 * time.Second, 25 * time.Second, true},
		{"--grace 5m --shutdown-timeout 5m", 5 * time.Minute, 250 * time.Second, true},
	} {
		flags := flag.NewFlagSet("", flag.ContinueOnError)
		options := Flags(flags)
		if err := flags.Parse(strings.Fields(c.args)); err != nil {
			t.Fatal(err)
		}
		o, err := options.resolve("tally")
		if err != nil {
			t.Fatal(err)
		}
		var log logBuffer
		r := &Replica{options: o, log: logqueue.New(hclog.New(&hclog.LoggerOptions{Output: &log}))}
		r.allowForGrace()
		r.log.Flush(time.Minute)
		warned := strings.Contains(log.String(), "too short for --grace")
		if r.options.ShutdownTimeout != c.timeout || r.options.drainTimeout() != c.drain || warned != c.warns {
			t.Errorf("%q: timeout %v, drain %v, warned %t", c.args, r.options.ShutdownTimeout, r.options.drainTimeout(), warned)
		}
	}
}
