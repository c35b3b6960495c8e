package busytest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/auth"
	"example.com/tenure/client"
	"example.com/tenure/holder"
	"example.com/tenure/lock"
	"example.com/tenure/node"
)

// replicaVariable has the JSON of a replica, if the test binary runs as one.
const replicaVariable = "BUSYTEST_REPLICA"

const (
	asClient   = "client"
	asFollower = "follower"
	asLeader   = "leader"

	lockKey = "lock"
)

// A replica is a process that holds a lock and leases while its goroutines compute. If it
// embeds a node, that is the first of Peers.
type replica struct {
	Role            string
	Peers           []node.Peer
	Dir             string
	TLS             bool
	Leases          int
	Goroutines      int // per processor
	Compute         bool
	Churn           bool // the goroutines also allocate and start timers
	Busy            time.Duration
	DisableLifeline bool
}

func (r replica) tls() (*auth.TLS, error) {
	if !r.TLS {
		return nil, nil
	}
	files, err := auth.Files(filepath.Join(r.Dir, "cert"), filepath.Join(r.Dir, "key"), filepath.Join(r.Dir, "ca"))
	return &auth.TLS{Credentials: files}, err
}

func (r replica) openNode(ctx context.Context, i int, log hclog.Logger) (*node.Node, error) {
	tls, err := r.tls()
	if err != nil {
		return nil, err
	}
	self := r.Peers[i]
	return node.Open(ctx, node.Config{ID: self.ID, Listen: self.Addr, Peers: r.Peers, Dir: filepath.Join(r.Dir, self.ID), TLS: tls, Logger: log})
}

func (r replica) dial() (*client.Client, error) {
	tls, err := r.tls()
	if err != nil {
		return nil, err
	}
	cfg := client.Config{TLS: tls}
	for _, peer := range r.Peers {
		cfg.Addrs = append(cfg.Addrs, peer.Addr)
	}
	return client.Dial(cfg)
}

func (r replica) open(ctx context.Context, log hclog.Logger) (tenure.Store, error) {
	if r.Role == asClient {
		return r.dial()
	}
	n, err := r.openNode(ctx, 0, log)
	if err != nil {
		return nil, err
	}
	leader := r.Peers[1].ID
	if r.Role == asLeader {
		leader = r.Peers[0].ID
	}
	for n.Status().Leader != leader {
		if err := n.WaitReady(ctx); err != nil {
			return nil, err
		}
		_ = n.Transfer(ctx, leader) // the loop checks the result
		time.Sleep(200 * time.Millisecond)
	}
	return n, nil
}

// runReplica prints a line when the load begins, and the holder's metrics after it. It returns
// an error if a gate closed.
func runReplica(config string) error {
	var r replica
	if err := json.Unmarshal([]byte(config), &r); err != nil {
		return err
	}
	ctx := context.Background()
	log := hclog.New(&hclog.LoggerOptions{Level: hclog.Warn})
	store, err := r.open(ctx, log)
	if err != nil {
		return err
	}
	h, err := holder.New(holder.Config{Store: store, Replica: "busy", Logger: log, DisableLifeline: r.DisableLifeline})
	if err != nil {
		return err
	}
	keys := make([]string, r.Leases)
	for i := range keys {
		keys[i] = fmt.Sprint("lease/", i)
	}
	for _, acquired := range h.AcquireMany(ctx, keys) {
		if acquired.Err != nil {
			return acquired.Err
		}
	}
	locked, _, err := lock.New(h).Lock(ctx, lockKey)
	if err != nil {
		return err
	}
	leases := h.Leases()

	fmt.Println("busy")
	err = r.work(leases)
	for range 100 { // the ordinary renewals must take over again
		time.Sleep(holder.DefaultTTL / 100)
		err = errors.Join(err, context.Cause(locked))
		if err != nil {
			break
		}
	}
	for _, l := range leases {
		if err == nil {
			err = l.AssertHeld()
		}
	}
	return errors.Join(err, h.WriteMetrics(os.Stdout))
}

// work runs the load, and returns the error of a gate that it found closed.
func (r replica) work(leases []*holder.Lease) error {
	var closed atomic.Pointer[error]
	var turn atomic.Uint64
	var workers sync.WaitGroup
	end := time.Now().Add(r.Busy)
	for range r.Goroutines * runtime.GOMAXPROCS(0) {
		workers.Go(func() {
			for time.Now().Before(end) {
				if err := leases[turn.Add(1)%uint64(len(leases))].AssertHeld(); err != nil {
					first := err // only this copy escapes to the heap
					closed.CompareAndSwap(nil, &first)
				}
				if r.Churn {
					garbage := make([]*byte, 32<<10)
					time.AfterFunc(rand.N(time.Second), func() { runtime.KeepAlive(garbage) })
				}
				if !r.Compute {
					occupyProcessor()
				}
			}
		})
	}
	workers.Wait()
	if err := closed.Load(); err != nil {
		return *err
	}
	return nil
}

// occupyProcessor sleeps without telling the Go runtime, whose preemption signal ends the sleep.
func occupyProcessor() {
	pause := syscall.NsecToTimespec(int64(10 * time.Millisecond))
	_, _, _ = syscall.RawSyscall(syscall.SYS_NANOSLEEP, uintptr(unsafe.Pointer(&pause)), 0, 0)
}
