package replica

import (
	"encoding/json"
	"io"
	"math"
	"net/http"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
)

const (
	insertOnePost   = `INSERT INTO post (tenant, at, body) VALUES ($1, $2, $3)`
	insertPostLines = `INSERT INTO post (tenant, at, body) SELECT $1, $2 + n, line FROM unnest(string_to_array($3, E'\n')) WITH ORDINALITY l (line, n)`
	repostWithCTE   = `WITH RECURSIVE walk (step, at, body) AS (SELECT 0, $2::bigint, '' UNION ALL
			SELECT step + 1, p.at, p.body FROM walk,
			LATERAL (SELECT at, body FROM post WHERE tenant = $1 AND at < walk.at ORDER BY at DESC LIMIT 1) p WHERE step < $3)
		INSERT INTO post (tenant, at, body) VALUES ($1, $2, (SELECT body FROM walk WHERE step = $3))`
)

// statelessPosts serves the API of posts from PostgreSQL.
type statelessPosts struct{ db *pgxpool.Pool }

func (s statelessPosts) register(mux *http.ServeMux) {
	for pattern, serve := range map[string]func(http.ResponseWriter, *http.Request) error{addPosts: s.add, listPosts: s.list, repost: s.repost} {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			if err := serve(w, r); err != nil {
				http.Error(w, err.Error(), http.StatusServiceUnavailable)
			}
		})
	}
}

func (s statelessPosts) insert(r *http.Request, body string) error {
	query := insertOnePost
	if strings.Contains(body, "\n") {
		query = insertPostLines
	}
	_, err := s.db.Exec(r.Context(), query, r.PathValue("tenant"), time.Now().UnixMicro(), body)
	return err
}

func (s statelessPosts) add(_ http.ResponseWriter, r *http.Request) error {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return err
	}
	return s.insert(r, string(body))
}

func (s statelessPosts) list(w http.ResponseWriter, r *http.Request) error {
	rows, _ := s.db.Query(r.Context(), `SELECT id, at, body FROM post WHERE tenant = $1 ORDER BY at DESC LIMIT 20`, r.PathValue("tenant"))
	defer rows.Close()
	posts, err := scanPosts(rows) // it returns the error of Query
	if err != nil {
		return err
	}
	return json.NewEncoder(w).Encode(posts)
}

// repost uses no transaction, which would add round trips.
func (s statelessPosts) repost(_ http.ResponseWriter, r *http.Request) error {
	tenant := r.PathValue("tenant")
	if r.URL.RawQuery == CTEQuery {
		_, err := s.db.Exec(r.Context(), repostWithCTE, tenant, time.Now().UnixMicro(), repostQueries)
		return err
	}
	p := post{At: math.MaxInt64}
	for range repostQueries {
		row := s.db.QueryRow(r.Context(), `SELECT at, body FROM post WHERE tenant = $1 AND at < $2 ORDER BY at DESC LIMIT 1`, tenant, p.At)
		if err := row.Scan(&p.At, &p.Body); err != nil {
			return err
		}
	}
	return s.insert(r, p.Body)
}
