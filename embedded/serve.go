package embedded

import (
	"context"
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure/internal/member"
	"example.com/tenure/internal/outcome"
	"example.com/tenure/internal/owners"
)

// The child inherits its two pipes under these descriptors.
const (
	requestsDescriptor = 3
	messagesDescriptor = 4
)

// A configFunc builds the child's configuration from [request.Settings].
type configFunc func(settings []byte) (Config, error)

// serveIfChild returns only if this process is not a node's process.
func serveIfChild(config configFunc) {
	if os.Getenv(owners.NodeVariable) != "" {
		os.Exit(serveParent(config))
	}
}

// readRequests exits the process when the pipe is closed. The parent is then gone, and its
// successor needs the data directory.
func readRequests(requests chan<- request) {
	decoder := json.NewDecoder(os.NewFile(requestsDescriptor, "requests"))
	for {
		var r request
		if err := decoder.Decode(&r); err != nil {
			os.Exit(1)
		}
		requests <- r
	}
}

// serveParent is the child's main function. It returns the exit code.
func serveParent(config configFunc) int {
	becomeChild()
	_ = os.Unsetenv(owners.NodeVariable) // a program that config starts is no node
	out := &outbox{encoder: json.NewEncoder(os.NewFile(messagesDescriptor, "messages"))}
	go out.sendHeartbeats()
	requests := make(chan request, 3)
	go readRequests(requests)
	m, err := openForParent(config, <-requests, out)
	if err != nil {
		out.send(message{Stopped: &stopped{Cause: describe(err)}})
		return 1
	}
	serveUntilClose(m, requests, out)
	closeErr := m.Close()
	out.send(message{Stopped: &stopped{Cause: describe(m.Err()), CloseErr: describe(closeErr)}})
	return 0
}

// stateInterval is how often the child checks its node's state.
const stateInterval = 200 * time.Millisecond

func serveUntilClose(n *member.Member, requests <-chan request, out *outbox) {
	var sent *state
	for {
		now := &state{Referral: n.Referral()}
		if err := n.Ready(); err != nil {
			now.WaitsFor = outcome.Reason(err)
		}
		if !reflect.DeepEqual(now, sent) {
			sent = now
			out.send(message{State: now})
		}
		select {
		case r := <-requests:
			if !r.HandOver {
				return
			}
			n.HandOver()
		case <-n.Done():
			return
		case <-time.After(stateInterval):
		}
	}
}

func openForParent(config configFunc, r request, out *outbox) (*member.Member, error) {
	cfg, err := load(func() (Config, error) { return config(r.Settings) })
	if err != nil {
		return nil, err
	}
	if err := r.check(cfg); err != nil {
		return nil, err
	}
	var dir string
	if cfg.Node.Dir != "" {
		dir, err = filepath.Abs(cfg.Node.Dir)
		if err != nil {
			return nil, err
		}
	}
	log := hclog.NewInterceptLogger(&hclog.LoggerOptions{Name: cfg.Node.Logger.Name(), Level: cfg.Node.Logger.GetLevel(), Output: io.Discard})
	log.RegisterSink(out)
	cfg.Node.Logger = log
	m, err := member.Open(context.Background(), cfg.member())
	if err != nil {
		return nil, err
	}
	out.send(message{Opened: &location{m.Location, dir}})
	return m, nil
}

// An outbox sends messages to the parent. It blocks while the parent does not read, which
// does not stop the node, because the member logs through a queue.
type outbox struct {
	mu      sync.Mutex
	encoder *json.Encoder
}

func (o *outbox) send(m message) {
	o.mu.Lock()
	defer o.mu.Unlock()
	_ = o.encoder.Encode(m) // if the parent is gone, this process is about to exit
}

// Accept implements [hclog.SinkAdapter].
func (o *outbox) Accept(name string, level hclog.Level, msg string, args ...any) {
	o.send(message{Log: &logLine{Name: name, Level: level, Message: msg, Args: args}})
}
