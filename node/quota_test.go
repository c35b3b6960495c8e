package node_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/lock"
)

// The list has more tenants than fit. Those that do must still move.
func TestFleetJoinsAndDrainsAtQuota(t *testing.T) {
	if underRace {
		t.Skip("virtual time can crash the race detector (golang.org/issue/78156)")
	}
	withKeyUser(t, 20, func(t *testing.T, u keyUser) {
		var names []string
		for i := range 60 {
			names = append(names, fmt.Sprint("tenant-", i))
		}
		join := func(replica string, open *atomic.Int32) *fleet.Fleet[int32] {
			f, err := fleet.Join(t.Context(), fleet.Config[int32]{
				Name: "books", Cluster: u.Node, Replica: replica, Addr: replica + ":80",
				Tenants: fleet.Fixed(names...), Clock: tenure.MonotonicClock(), Transport: noPeers{},
				Open:  func(context.Context, string, *holder.Lease) (int32, error) { return open.Add(1), nil },
				Close: func(int32) error { open.Add(-1); return nil },
			})
			u.must(err)
			time.Sleep(15 * time.Second)
			return f
		}
		var atFirst, atSecond atomic.Int32
		first := join("first", &atFirst)
		defer first.Close()
		served := atFirst.Load()
		if served < 10 || served > 20 {
			t.Fatalf("%d tenants are served with a quota of 20", served)
		}
		defer join("second", &atSecond).Close()
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		u.must(first.Drain(ctx))
		time.Sleep(time.Second)
		if atFirst.Load() != 0 || atSecond.Load() < served {
			t.Errorf("of %d tenants, %d stayed and %d moved", served, atFirst.Load(), atSecond.Load())
		}
	})
}

type noPeers struct{}

func (noPeers) RoundTrip(*http.Request) (*http.Response, error) { return nil, errors.ErrUnsupported }

func TestCampaignOutlastsQuota(t *testing.T) {
	withKeyUser(t, 1, func(t *testing.T, u keyUser) {
		filler, result := u.hold("filler", holder.OneOff), make(chan error, 1)
		go func() {
			result <- lock.New(u.holder).Campaign(t.Context(), "leader", func(context.Context) error { return nil })
		}()
		time.Sleep(2 * time.Second)
		u.must(filler.Release(t.Context()))
		u.must(<-result)
	})
}
