package service_test

import (
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
)

// This file is the existing program of the guide. It knows nothing of Tenure.

// A database stands for the program's database server.
type database struct {
	mu   sync.Mutex
	rows map[string][]string
}

func (d *database) load(user string) []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Clone(d.rows[user])
}

func (d *database) save(user string, messages []string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.rows[user] = slices.Clone(messages)
}

// A server caches its users' messages, which is correct only while it is the only process.
type server struct {
	db    *database
	mu    sync.Mutex
	cache map[string][]string
}

func newServer(db *database) *server { return &server{db: db, cache: map[string][]string{}} }

func (s *server) router() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /version", func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "1.0") })
	mux.HandleFunc("GET /users/{user}", func(w http.ResponseWriter, r *http.Request) {
		s.update(r.PathValue("user"), func(messages []string) []string {
			io.WriteString(w, strings.Join(messages, ","))
			return messages
		})
	})
	mux.HandleFunc("POST /users/{user}/{message}", func(w http.ResponseWriter, r *http.Request) {
		s.update(r.PathValue("user"), func(messages []string) []string {
			fmt.Fprint(w, len(messages)+1)
			return append(messages, r.PathValue("message"))
		})
	})
	return mux
}

func (s *server) update(user string, change func([]string) []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, cached := s.cache[user]; !cached {
		s.cache[user] = s.db.load(user)
	}
	s.cache[user] = change(s.cache[user])
	s.db.save(user, s.cache[user])
}

// expire deletes a user's spam. A background loop calls it for each cached user.
func (s *server) expire(user string) {
	s.update(user, func(messages []string) []string {
		return slices.DeleteFunc(messages, func(m string) bool { return m == "spam" })
	})
}

func (s *server) cachedUsers() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.cache))
}

// evict drops a user from the cache.
func (s *server) evict(user string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.cache, user)
	return nil
}

func (s *server) evictAll() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.cache)
	return nil
}
