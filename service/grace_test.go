package service

import (
	"bufio"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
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

// echo upgrades the connection, and returns all that the client sends.
func echo(w http.ResponseWriter, _ *http.Request, _ *tally) error {
	conn, input, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return err
	}
	defer conn.Close()
	fmt.Fprint(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n")
	_, err = io.Copy(conn, input)
	return err
}

func TestShutdownWaitsForAForwardedSocket(t *testing.T) {
	s := newSite(t, 1)
	all := s.ready([]string{"r1", "r2"}, func(p *process) { p.options.Grace = time.Hour })
	owner, entry := all[0], all[1]
	conn, err := net.Dial("tcp", entry.options.HTTP)
	must(t, err)
	defer conn.Close()
	fmt.Fprintf(conn, "GET /%s/echo HTTP/1.1\r\nHost: tally\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n", owner.own())
	input := bufio.NewReader(conn)
	response, err := http.ReadResponse(input, nil)
	must(t, err)
	if response.StatusCode != http.StatusSwitchingProtocols {
		t.Fatalf("the upgrade got %s", response.Status)
	}

	entry.signal()
	s.await("the listener to close", func() bool {
		status, _ := fetch("GET", entry.options.HTTP, "/")
		return status == 0
	})
	for range 20 {
		time.Sleep(100 * time.Millisecond)
		fmt.Fprintln(conn, "ping")
		if line, err := input.ReadString('\n'); line != "ping\n" {
			t.Fatalf("during the grace period, the socket returned %q, %v", line, err)
		}
	}
	must(t, conn.Close())
	must(t, entry.wait())
}

func TestPatienceOfARunExtendsTheDefaultShutdown(t *testing.T) {
	for _, c := range []struct {
		args              []string
		patience, timeout time.Duration
	}{
		{nil, 0, 30 * time.Second},
		{nil, time.Minute, 85 * time.Second},
		{[]string{"--shutdown-timeout", "40s"}, time.Minute, 40 * time.Second},
	} {
		o, err := resolved(c.args...)
		must(t, err)
		r := &Replica{options: o}
		r.allowFor(c.patience)
		if r.options.ShutdownTimeout != c.timeout {
			t.Errorf("%q with a Patience of %v: the timeout is %v, want %v", c.args, c.patience, r.options.ShutdownTimeout, c.timeout)
		}
	}
}
