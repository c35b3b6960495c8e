package replica

import (
	"context"
	"encoding/json"
	"io"
	"net/http"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	tenureservice "example.com/tenure/service"
)

// StatelessTables creates the tables of the stateless service.
const StatelessTables = `CREATE TABLE notes (tenant text COLLATE "C", id text COLLATE "C", body text NOT NULL, PRIMARY KEY (tenant, id));
	CREATE TABLE accounts (tenant text COLLATE "C", id text COLLATE "C", balance bigint NOT NULL, PRIMARY KEY (tenant, id)) WITH (fillfactor = 70);
	CREATE TABLE entries (tenant text NOT NULL, account text NOT NULL, amount bigint NOT NULL);
	CREATE TABLE post (id bigserial PRIMARY KEY, tenant text COLLATE "C" NOT NULL, at bigint NOT NULL, body text NOT NULL);
	CREATE INDEX ON post (tenant, at)`

// CTEQuery is the query string that makes the stateless service debit or repost in one statement.
const CTEQuery = "cte"

// stateless serves the API of examples/notes from PostgreSQL, with prepared statements
// and as many connections as a Tenure replica has.
func (s *service) stateless() error {
	config, err := pgxpool.ParseConfig(s.Store)
	if err != nil {
		return err
	}
	config.MaxConns = poolSize
	s.delayDatabase(config.ConnConfig)
	db, err := pgxpool.NewWithConfig(context.Background(), config)
	if err != nil {
		return err
	}
	statelessPosts{db}.register(&s.mux)
	s.mux.HandleFunc("PUT /notes/{tenant}/{id}", func(w http.ResponseWriter, r *http.Request) {
		text, err := io.ReadAll(r.Body)
		if err == nil {
			_, err = db.Exec(r.Context(), `INSERT INTO notes VALUES ($1, $2, $3) ON CONFLICT (tenant, id) DO UPDATE SET body = excluded.body`,
				r.PathValue("tenant"), r.PathValue("id"), string(text))
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	})
	s.mux.HandleFunc(debitPattern, func(w http.ResponseWriter, r *http.Request) {
		debit := debitInSteps
		if r.URL.RawQuery == CTEQuery {
			debit = debitWithCTE
		}
		if err := debit(db, r); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	})
	s.mux.HandleFunc("GET /notes/{tenant}", func(w http.ResponseWriter, r *http.Request) {
		var id, text string
		notes := map[string]string{}
		rows, _ := db.Query(r.Context(), `SELECT id, body FROM notes WHERE tenant = $1`, r.PathValue("tenant")) // ForEachRow returns the error
		if _, err := pgx.ForEachRow(rows, []any{&id, &text}, func() error { notes[id] = text; return nil }); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		_ = json.NewEncoder(w).Encode(notes)
	})
	// Like Tenure's probe, this one ignores the database, whose outage would fail it on all replicas.
	s.mux.HandleFunc("GET /readyz", func(http.ResponseWriter, *http.Request) {})
	server := &http.Server{Handler: &s.mux}
	context.AfterFunc(tenureservice.SignalContext(), func() { exit(server.Shutdown(context.Background())) })
	go server.Serve(s.listener) // the load generator reports a failure
	return nil
}
