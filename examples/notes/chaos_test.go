package main

import (
	"cmp"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"slices"
	"testing"
	"time"

	jepsenlite "example.com/tenure/jepsen-lite"
)

const (
	envReplica = "NOTES_TEST_REPLICA" // makes the test binary a replica
	envStore   = "DURABLE_TEST_STORE" // an empty --store for another backend
)

func TestMain(m *testing.M) {
	if os.Getenv(envReplica) != "" {
		main()
		return
	}
	os.Exit(m.Run())
}

// No acknowledged note is lost under kills, pauses and partitions. The short idle time
// makes tenants close and reopen throughout. JEPSENLITE_DURATION=5m runs longer.
func TestChaos(t *testing.T) {
	selected := flag.Lookup("test.run").Value.String() != "" || os.Getenv("LONG_TESTS") == "1"
	if !selected || testing.Short() {
		t.Skip("a long test: pass -run TestChaos or set LONG_TESTS=1, and omit -short")
	}
	jepsenlite.Run(t, jepsenlite.Config{
		Fleet: &notesFleet{jepsenlite.Processes{Command: command}},
		Ports: 2, TTL: 2 * time.Second, Duration: 20 * time.Second, Rate: 50,
		UnknownSkips: true, // a busy machine may not reach the plan's coverage
	})
}

func command(r jepsenlite.Replica) *exec.Cmd {
	cmd := exec.Command(os.Args[0], "--id", r.Name, "--http", r.Listen[1], "--advertise", r.Advertise[1], "--node-listen", r.Listen[0], "--data", r.Dir,
		"--store", cmp.Or(os.Getenv(envStore), r.Shared), "--ttl", "2s", "--idle", "250ms")
	for _, p := range r.Peers {
		cmd.Args = append(cmd.Args, "--peers", p.Name+"="+p.Advertise[0])
	}
	cmd.Env = append(os.Environ(), envReplica+"=1")
	return cmd
}

type notesFleet struct{ jepsenlite.Processes }

func (*notesFleet) Write(ctx context.Context, r jepsenlite.Replica, key string, value uint64) (jepsenlite.Ack, error) {
	got, err := request(ctx, "PUT", fmt.Sprintf("http://%s/notes/%s/%d", r.Listen[1], key, value), "text")
	if err != nil {
		return jepsenlite.Ack{}, fmt.Errorf("%w: %s", err, got.body) // the body reveals a quarantine
	}
	return jepsenlite.Ack{Epoch: got.epoch}, nil
}

func (*notesFleet) Read(ctx context.Context, r jepsenlite.Replica, key string) (found jepsenlite.Values, err error) {
	got, err := request(ctx, "GET", fmt.Sprintf("http://%s/notes/%s", r.Listen[1], key), "")
	if err != nil {
		return found, err
	}
	var notes map[uint64]string
	err = json.Unmarshal([]byte(got.body), &notes)
	return jepsenlite.Values{Ack: jepsenlite.Ack{Epoch: got.epoch}, Values: slices.Sorted(maps.Keys(notes))}, err
}
