package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"log"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"example.com/tenure"
	"example.com/tenure/client"
	"example.com/tenure/durable"
	"example.com/tenure/holder"
	jepsenlite "example.com/tenure/jepsen-lite"
)

const ttl = 500 * time.Millisecond

// With a stoppedClock, a holder neither renews its leases nor notices that they expire.
type stoppedClock struct{}

func (stoppedClock) Now() time.Duration                             { return time.Hour }
func (c stoppedClock) AfterFunc(time.Duration, func()) tenure.Timer { return c }
func (stoppedClock) Stop() bool                                     { return true }

// A slowBackend alternates between slow puts, so that a takeover fits inside an append,
// and slow swaps, so that appends and sweeps fit inside a takeover.
type slowBackend struct{ durable.Backend }

// slowPuts changes every 2 s, in all processes together.
func slowPuts() bool { return time.Now().Unix()%4 < 2 }

func (b slowBackend) Put(ctx context.Context, id, name string, data []byte) error {
	if slowPuts() {
		time.Sleep(rand.N(3 * ttl))
	}
	return b.Backend.Put(ctx, id, name, data)
}

func (b slowBackend) Swap(ctx context.Context, id, old string, data []byte) (string, error) {
	if !slowPuts() {
		time.Sleep(rand.N(ttl / 3))
	}
	return b.Backend.Swap(ctx, id, old, data)
}

// A service is one replica. It serves a list of numbers until the store rejects it.
type service struct {
	holder *holder.Holder
	store  *durable.Store

	mu      sync.Mutex
	list    *list     // nil unless this replica believes that it owns the key
	retryAt time.Time // the earliest time for the next acquire
}

type list struct {
	lease  *holder.Lease
	log    *durable.Log
	values []uint64
}

func serve(name, addr, nodeAddr, location string) error {
	backend, err := openBackend(location)
	if err != nil {
		return err
	}
	cluster, err := client.Dial(client.Config{Addrs: []string{nodeAddr}})
	if err != nil {
		return err
	}
	h, err := holder.New(holder.Config{Store: cluster, Replica: name, TTL: ttl, Clock: stoppedClock{}})
	if err != nil {
		return err
	}
	s := &service{holder: h, store: durable.New(slowBackend{backend})}
	go func() {
		for range time.Tick(ttl / 3) {
			if err := s.store.Sweep(context.Background()); err != nil {
				log.Print(err)
			}
		}
	}()
	return http.ListenAndServe(addr, s)
}

func (s *service) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	l, err := s.open(r.Context())
	if err == nil {
		if err = l.handle(w, r); errors.Is(err, durable.ErrBroken) {
			s.drop(l)
		}
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	}
}

func (s *service) open(ctx context.Context) (*list, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.list != nil {
		return s.list, nil
	}
	if time.Now().Before(s.retryAt) {
		return nil, errors.New("backing off after a failed open")
	}
	lease, err := s.holder.Acquire(ctx, key)
	if err != nil {
		return nil, err
	}
	ctx = context.WithoutCancel(ctx) // on a slow store, opening outlasts the request
	l, start := &list{lease: lease}, time.Now()
	l.log, err = s.store.Open(ctx, key, lease, durable.Options{Create: true, Apply: l.apply, Restore: l.restore})
	if err != nil {
		// Nothing renews the lease. If opening takes longer than the TTL, replicas that
		// retry immediately interrupt each other forever.
		s.retryAt = time.Now().Add(3 * time.Since(start))
		return nil, errors.Join(err, lease.Release(ctx))
	}
	s.list = l
	go func() {
		time.Sleep(rand.N(ttl))
		_ = l.checkpoint(lease.Context()) // fails if a takeover comes first
	}()
	return l, nil
}

func (s *service) drop(l *list) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.list == l {
		s.list = nil
		_ = l.lease.Release(context.Background()) // it has usually expired
	}
}

func (l *list) handle(w io.Writer, r *http.Request) (err error) {
	response := jepsenlite.Values{Ack: jepsenlite.Ack{Epoch: l.lease.Epoch()}}
	if r.Method == http.MethodPost {
		_, err = l.log.Append(r.Context(), []byte(r.FormValue("value")))
	} else {
		err = l.log.Read(r.Context(), func(uint64) error { response.Values = slices.Clone(l.values); return nil })
	}
	if err != nil {
		return err
	}
	return json.NewEncoder(w).Encode(response)
}

func (l *list) apply(_ uint64, record []byte) error {
	value, err := strconv.ParseUint(string(record), 10, 64)
	l.values = append(l.values, value)
	return err
}

func (l *list) restore(r io.Reader) error { return json.NewDecoder(r).Decode(&l.values) }

func (l *list) checkpoint(ctx context.Context) error {
	var state bytes.Buffer
	var last uint64
	if err := l.log.Read(ctx, func(seq uint64) error { last = seq; return json.NewEncoder(&state).Encode(l.values) }); err != nil {
		return err
	}
	return l.log.Checkpoint(ctx, last, &state)
}
