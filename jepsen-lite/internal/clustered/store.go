package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"sync"
)

// The store's operations. Those that change a key refuse an epoch below the stored one.
const (
	opRead  = http.MethodGet
	opSeal  = http.MethodPatch // stores only the epoch
	opWrite = http.MethodPost
)

// A store is the database that the replicas share.
type store struct {
	mu    sync.Mutex
	lists map[string]list
}

func (s *store) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var sent list
	if err := json.NewDecoder(r.Body).Decode(&sent); err != nil {
		w.WriteHeader(http.StatusBadRequest)
		return
	}
	result, status := s.apply(r.Method, r.URL.Path, sent)
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(result) // the client may have left
}

func (s *store) apply(op, key string, sent list) (result list, status int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch stored := s.lists[key]; {
	case op == opRead:
		return stored, http.StatusOK
	case sent.Epoch < stored.Epoch:
		return list{}, http.StatusConflict
	case op == opSeal:
		sent.Values = stored.Values
	}
	s.lists[key] = sent
	return list{}, http.StatusOK
}

var storeClient = &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 16}, Timeout: 3 * ttl}

func callStore(ctx context.Context, op, key string, sent list) (result list, err error) {
	body, _ := json.Marshal(sent) // a list cannot fail
	req, err := http.NewRequestWithContext(ctx, op, "http://"+*storeAddr+"/"+key, bytes.NewReader(body))
	if err != nil {
		return result, err
	}
	res, err := storeClient.Do(req)
	if err != nil {
		return result, err
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		return result, fmt.Errorf("the store responded with %s", res.Status)
	}
	err = json.NewDecoder(res.Body).Decode(&result)
	return result, err
}
