// Package busy is the process of the workload "busy". It holds one lease with a TTL of 10 s
// while its goroutines compute on one processor.
package busy

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"go.etcd.io/etcd/client/v3/concurrency"

	"example.com/tenure/bench/contender"
	"example.com/tenure/client"
	"example.com/tenure/embedded"
	"example.com/tenure/holder"
	"example.com/tenure/node"
)

// Subcommand is the first argument of a busy process. The second is its [Spec] as JSON.
const Subcommand = "busy-for-bench"

// The kinds of processes.
const (
	EtcdClient = "etcd"
	Client     = "client"
	Embedded   = "embedded" // with a node in the process
	Child      = "child"    // with a node in a child process
	Seats      = "seats"    // with a node in the process, and voters' seats
)

// A Spec describes a process.
type Spec struct {
	Kind       string
	Addrs      []string // of all servers or nodes
	ID         int      // the index of its own node in Addrs
	Dir        string   // has a data directory for each node
	Goroutines int
	Duration   time.Duration
	Idle       bool // the replica holds no lease and computes nothing
}

// A lease is checked during the load, without I/O, and once after it.
type lease struct {
	held     func() bool
	survived func() bool
}

// Serve is the main function of a busy process. It prints true once it holds its lease, and
// starts the load after a line of input. It then prints whether it kept the lease, and
// returns at the end of the input.
func Serve(argument string) error {
	var spec Spec
	if err := json.Unmarshal([]byte(argument), &spec); err != nil {
		return err
	}
	if spec.Idle {
		return spec.idle(context.Background())
	}
	l, err := spec.acquire(context.Background())
	if err != nil {
		return err
	}
	runtime.GOMAXPROCS(1)
	fmt.Println(true)
	if _, err := bufio.NewReader(os.Stdin).ReadString('\n'); err != nil {
		return err
	}
	var lost atomic.Bool
	var workers sync.WaitGroup
	end := time.Now().Add(spec.Duration)
	for range spec.Goroutines {
		workers.Go(func() {
			for time.Now().Before(end) && !lost.Load() {
				if !l.held() {
					lost.Store(true)
				}
			}
		})
	}
	if spec.Goroutines == 0 {
		time.Sleep(spec.Duration)
	}
	workers.Wait()
	fmt.Println(!lost.Load() && l.survived())
	_, err = io.Copy(io.Discard, os.Stdin)
	return err
}

func (s Spec) acquire(ctx context.Context) (lease, error) {
	if s.Kind == EtcdClient {
		return s.etcdSession(ctx)
	}
	h, err := s.openHolder(ctx)
	if err != nil {
		return lease{}, err
	}
	l, err := h.AcquireWait(ctx, fmt.Sprint("busy/", s.ID))
	if err != nil {
		return lease{}, err
	}
	gate := l.Context()
	return lease{
		held:     func() bool { return l.AssertHeld() == nil },
		survived: func() bool { return gate.Err() == nil && l.AssertHeld() == nil },
	}, nil
}

// etcdSession returns a lease that counts as held until the server has expired it. etcd's
// client has no gate, so this is more lenient than the check of Tenure's lease.
func (s Spec) etcdSession(ctx context.Context) (lease, error) {
	c, err := contender.DialEtcd(s.Addrs)
	if err != nil {
		return lease{}, err
	}
	session, err := concurrency.NewSession(c, concurrency.WithTTL(int(holder.DefaultTTL.Seconds())))
	if err != nil {
		return lease{}, err
	}
	return lease{
		held: func() bool { return session.Ctx().Err() == nil },
		survived: func() bool {
			response, err := c.TimeToLive(ctx, session.Lease())
			return err == nil && response.TTL > 0
		},
	}, nil
}

func (s Spec) openHolder(ctx context.Context) (*holder.Holder, error) {
	if s.Kind == Client {
		c, err := client.Dial(client.Config{Addrs: s.Addrs})
		if err != nil {
			return nil, err
		}
		return holder.New(holder.Config{Store: c, Replica: "busy"})
	}
	replica, err := s.openReplica(ctx)
	if err != nil {
		return nil, err
	}
	return replica.Holder(), nil
}

func (s Spec) openReplica(ctx context.Context) (*embedded.Replica, error) {
	var peers []node.Peer
	for i, addr := range s.Addrs {
		peers = append(peers, node.Peer{ID: fmt.Sprint("n", i), Addr: addr})
	}
	self := peers[s.ID]
	cfg := embedded.Config{
		Node: node.Config{ID: self.ID, Listen: self.Addr, Peers: peers, Dir: filepath.Join(s.Dir, self.ID), Logger: hclog.NewNullLogger()},
	}
	if s.Kind == Seats {
		cfg.Node.Peers = nil
		cfg.Voters = &embedded.Voters{Name: "bench", Seeds: s.Addrs}
	}
	if s.Kind == Child {
		return embedded.Main(func() (embedded.Config, error) { return cfg, nil }).Open(ctx)
	}
	return embedded.Open(ctx, cfg)
}
