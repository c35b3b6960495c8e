package workload

import (
	"context"
	"errors"
	"fmt"
	random "math/rand/v2"
	"net/http"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	probeInterval  = 250 * time.Millisecond
	probeTimeout   = time.Second
	requestTimeout = 30 * time.Second
)

// A backend is a replica as its load balancer sees it.
type backend struct {
	addr, probe   string
	listed, ready atomic.Bool

	// A call of abandon cancels awaited, which fails all requests to this backend.
	awaited context.Context
	abandon context.CancelFunc
}

// watch probes the backend while it is listed, until ctx is cancelled.
func (b *backend) watch(ctx context.Context) {
	for ; ctx.Err() == nil; time.Sleep(probeInterval) {
		if b.listed.Load() {
			attempt, cancel := context.WithTimeout(ctx, probeTimeout)
			_, err := fetch(attempt, http.MethodGet, "http://"+b.probe+"/readyz", "")
			cancel()
			b.ready.Store(err == nil)
		}
	}
}

func (b *backend) checkReady() error {
	if !b.listed.Load() || !b.ready.Load() {
		return fmt.Errorf("replica %s is not ready", b.addr)
	}
	return nil
}

// A balancer sends each request to a random backend that is ready.
type balancer []*backend

// send tries another backend only if the connection is refused.
func (all balancer) send(ctx context.Context, method, path string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	for _, i := range random.Perm(len(all)) {
		if all[i].checkReady() != nil {
			continue
		}
		stop := context.AfterFunc(all[i].awaited, cancel)
		body, err := fetch(ctx, method, "http://"+all[i].addr+path, "x")
		stop()
		if !errors.Is(err, syscall.ECONNREFUSED) {
			return body, err
		}
	}
	return "", errors.New("no replica is ready")
}
