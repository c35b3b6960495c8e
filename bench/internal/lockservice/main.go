// Command lockservice is an HTTP service on other projects' locks, with which
// .ci/checks/detection measures jepsen-lite. It uses no Tenure package and adds no delays.
// It is correct unless --bug selects a mistake.
//
//	POST /KEY    adds the number in the body, or with --delay schedules work for it
//	GET /KEY     returns all numbers, or those whose work has run
//
// Status 409 means that another replica has the key, and that nothing was changed.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"log"
	"net/http"
	"sync"
	"time"
)

var (
	listen      = flag.String("listen", "", "HOST:PORT")
	etcdAddr    = flag.String("etcd", "", "HOST:PORT of etcd")
	postgresURL = flag.String("postgres", "", "URL of PostgreSQL")
	ttl         = flag.Duration("ttl", 2*time.Second, "of etcd's sessions, and the timeout of requests")
	idleTimeout = flag.Duration("idle-timeout", 0, "after which PostgreSQL ends a silent lock holder's session")
	delay       = flag.Duration("delay", 0, "after which work is due, on PostgreSQL")
	bug         = flag.String("bug", "", "no-fencing or retry on etcd; pool, cached-read, no-reload or old-timers on PostgreSQL")
)

var errLocked = errors.New("another replica has the key")

// A store keeps the numbers of each key. Calls for one key never overlap.
type store interface {
	add(ctx context.Context, key string, value int64) error
	list(ctx context.Context, key string) ([]int64, error)
}

// turns has a mutex for each key, because both kinds of lock are reentrant within a session.
var turns sync.Map

func takeTurn(key string) (done func()) {
	entry, _ := turns.LoadOrStore(key, new(sync.Mutex))
	turn := entry.(*sync.Mutex)
	turn.Lock()
	return turn.Unlock
}

func main() {
	flag.Parse()
	open := openPostgres
	if *etcdAddr != "" {
		open = openEtcd
	}
	s, err := open()
	if err != nil {
		log.Fatal(err)
	}
	http.HandleFunc("/{key}", func(w http.ResponseWriter, r *http.Request) {
		switch values, err := serve(s, r); {
		case errors.Is(err, errLocked):
			http.Error(w, err.Error(), http.StatusConflict)
		case err != nil:
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		default:
			_ = json.NewEncoder(w).Encode(values) // the client may have left
		}
	})
	log.Fatal(http.ListenAndServe(*listen, nil))
}

func serve(s store, r *http.Request) ([]int64, error) {
	var value int64
	if r.Method != http.MethodGet {
		if err := json.NewDecoder(r.Body).Decode(&value); err != nil {
			return nil, err
		}
	}
	key, arrived := r.PathValue("key"), time.Now()
	defer takeTurn(key)()
	if r.Context().Err() != nil || time.Since(arrived) > *ttl {
		return nil, errors.New("the request has waited for too long")
	}
	ctx, cancel := context.WithTimeout(context.Background(), *ttl)
	defer cancel()
	if r.Method == http.MethodGet {
		return s.list(ctx, key)
	}
	return nil, s.add(ctx, key, value)
}
