package replica

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"io"
	"math"
	"net/http"
	"strings"
	"time"

	"example.com/tenure/app"
	"example.com/tenure/bench/cluster"
	"example.com/tenure/fleet"
)

// The API of posts, which the systems App and Stateless serve.
const (
	addPosts  = "PUT /notes/{tenant}/posts"  // inserts each line of the body
	listPosts = "GET /notes/{tenant}/posts"  // returns the latest 20
	repost    = "POST /notes/{tenant}/posts" // steps back through the posts, and inserts a copy of one

	repostQueries = 5 // each needs the result of the previous one
)

type post struct {
	ID, At int64
	Body   string
}

// postRows are the rows of database/sql or pgx.
type postRows interface {
	Next() bool
	Scan(...any) error
	Err() error
}

func scanPosts(rows postRows) ([]post, error) {
	posts := make([]post, 0, 20)
	var p post
	for rows.Next() {
		if err := rows.Scan(&p.ID, &p.At, &p.Body); err != nil {
			return nil, err
		}
		posts = append(posts, p)
	}
	return posts, rows.Err()
}

// app serves the API of posts with package app.
func (s *service) app() error {
	admin, err := cluster.FreeAddrs(1)
	if err != nil {
		return err
	}
	options := s.options()
	options.Admin = admin[0]
	a := app.New(s.Fleet, s.Driver, `CREATE TABLE post (id INTEGER PRIMARY KEY, at INTEGER NOT NULL, body TEXT NOT NULL);
		CREATE INDEX post_at ON post (at)`)
	a.Demand.Idle = s.Idle

	tenant := fleet.PathValue("tenant")
	s.mux.Handle("PUT /notes/{tenant}", a.HandleCreate(tenant))
	s.mux.Handle("GET /notes/{tenant}/owner", a.Handle(tenant, func(w http.ResponseWriter, _ *http.Request, _ *app.Tenant) error {
		_, err := io.WriteString(w, s.Addr)
		return err
	}))
	s.mux.Handle(addPosts, a.Handle(tenant, addPostsInApp))
	s.mux.Handle(listPosts, a.Handle(tenant, listPostsInApp))
	s.mux.Handle(repost, a.Handle(tenant, repostInApp))
	s.mux.Handle("GET /metrics", defaultProxy(options.Admin))

	stopped := make(chan error, 1)
	go func() { stopped <- a.Run(context.Background(), options, &s.mux) }()
	for deadline := time.After(time.Minute); !isReady(options.Admin); {
		select {
		case err := <-stopped:
			return err
		case <-deadline:
			return errors.New("the app is not ready after a minute")
		case <-time.After(50 * time.Millisecond):
		}
	}
	return nil
}

func isReady(admin string) bool {
	response, err := http.Get("http://" + admin + "/readyz")
	if err != nil {
		return false
	}
	defer response.Body.Close()
	return response.StatusCode == http.StatusOK
}

func insertPost(tx *sql.Tx, body string) error {
	_, err := tx.Exec(`INSERT INTO post (at, body) VALUES (?, ?)`, time.Now().UnixMicro(), body)
	return err
}

func addPostsInApp(_ http.ResponseWriter, r *http.Request, t *app.Tenant) error {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return err
	}
	return t.Write(r.Context(), func(tx *sql.Tx) error {
		for line := range strings.SplitSeq(string(body), "\n") {
			if err := insertPost(tx, line); err != nil {
				return err
			}
		}
		return nil
	})
}

func listPostsInApp(w http.ResponseWriter, r *http.Request, t *app.Tenant) error {
	var posts []post
	err := t.Read(r.Context(), func(tx *sql.Tx) error {
		rows, err := tx.Query(`SELECT id, at, body FROM post ORDER BY at DESC LIMIT 20`)
		if err != nil {
			return err
		}
		posts, err = scanPosts(rows)
		return err
	})
	if err != nil {
		return err
	}
	return json.NewEncoder(w).Encode(posts)
}

func repostInApp(_ http.ResponseWriter, r *http.Request, t *app.Tenant) error {
	return t.Write(r.Context(), func(tx *sql.Tx) error {
		p := post{At: math.MaxInt64}
		for range repostQueries {
			row := tx.QueryRow(`SELECT at, body FROM post WHERE at < ? ORDER BY at DESC LIMIT 1`, p.At)
			if err := row.Scan(&p.At, &p.Body); err != nil {
				return err
			}
		}
		return insertPost(tx, p.Body)
	})
}
