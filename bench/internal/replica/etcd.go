package replica

import (
	"context"
	"io"
	"net/http"
	"sync"
	"time"

	"example.com/tenure/bench/contender"
	"example.com/tenure/holder"
)

// An etcdHandler wakes tenants of the etcd contender on their first request. It checks
// its local state before and after the work. EtcdFenced also asks etcd after the work.
type etcdHandler struct {
	*service
	fleet       *contender.EtcdFleet
	activations sync.Map // by tenant
	proxies     sync.Map // by replica
}

func (s *service) etcd() (_ http.Handler, err error) {
	h := &etcdHandler{service: s}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	h.fleet, err = contender.JoinEtcdFleet(ctx, contender.EtcdFleetConfig{
		Addrs: s.Servers, Name: s.Fleet, Replica: s.Addr, TTL: holder.DefaultTTL,
		Open:  func(tenant string) { h.activations.Store(tenant, s.activate()) },
		Close: func(tenant string) { h.activations.Delete(tenant); s.closed.Add(1) },
	})
	return h, err
}

func (h *etcdHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	tenant := r.PathValue("tenant")
	here, owner, _ := h.fleet.Serves(tenant)
	if !here && owner != h.Addr && r.Header.Get("X-Forwarded-For") == "" {
		proxy, ok := h.proxies.Load(owner)
		if !ok {
			proxy, _ = h.proxies.LoadOrStore(owner, tunedProxy(owner, nil))
		}
		proxy.(http.Handler).ServeHTTP(w, r)
		return
	}
	slow := read(r)
	if !here && owner == h.Addr {
		select {
		case <-h.fleet.Wake(tenant):
		case <-r.Context().Done():
		}
	}
	if before, open := h.activations.Load(tenant); open {
		h.work(slow)
		leads := h.System != EtcdFenced || h.fleet.Fence(r.Context(), tenant)
		if after, _ := h.activations.Load(tenant); leads && after == before {
			_, _ = io.WriteString(w, before.(string))
			return
		}
	}
	http.Error(w, "not the owner", http.StatusServiceUnavailable)
}
