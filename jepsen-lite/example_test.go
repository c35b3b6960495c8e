package jepsenlite_test

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"strings"
	"testing"
	"time"

	jepsenlite "example.com/tenure/jepsen-lite"
)

// itemService adapts a program that is built on package service. PUT /items/KEY/VALUE
// adds a value, and GET /items/KEY lists them. Both respond with JSON such as
// {"Epoch": 7, "Values": [1, 2]}.
type itemService struct{ jepsenlite.Processes }

func (s *itemService) Write(ctx context.Context, r jepsenlite.Replica, key string, value uint64) (jepsenlite.Ack, error) {
	found, err := s.call(ctx, http.MethodPut, fmt.Sprintf("http://%s/items/%s/%d", r.Listen[1], key, value))
	return found.Ack, err
}

func (s *itemService) Read(ctx context.Context, r jepsenlite.Replica, key string) (jepsenlite.Values, error) {
	return s.call(ctx, http.MethodGet, fmt.Sprintf("http://%s/items/%s", r.Listen[1], key))
}

func (s *itemService) call(ctx context.Context, method, url string) (found jepsenlite.Values, err error) {
	req, err := http.NewRequestWithContext(ctx, method, url, nil)
	if err != nil {
		return found, err
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return found, err
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		body, _ := io.ReadAll(res.Body) // it says whether the tenant is quarantined
		return found, fmt.Errorf("%s %s: %s: %s", method, url, res.Status, body)
	}
	err = json.NewDecoder(res.Body).Decode(&found)
	return found, err
}

// Test three replicas of ./items, each with an embedded node, under kills, pauses and partitions.
func ExampleRun() {
	var t *testing.T // the argument of your test function

	command := func(r jepsenlite.Replica) *exec.Cmd {
		var peers []string
		for _, p := range r.Peers {
			peers = append(peers, p.Name+"="+p.Advertise[0])
		}
		return exec.Command("./items", "--id", r.Name, "--peers", strings.Join(peers, ","), "--node-listen", r.Listen[0],
			"--http", r.Listen[1], "--advertise", r.Advertise[1], "--data", r.Dir, "--store", r.Shared, "--ttl", "2s")
	}
	jepsenlite.Run(t, jepsenlite.Config{
		Fleet: &itemService{jepsenlite.Processes{Command: command}},
		Ports: 2, // the node's and the HTTP server's
		TTL:   2 * time.Second,
	})
}
