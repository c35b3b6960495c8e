package sqlfence_test

import (
	"bytes"
	"context"
	"database/sql"
	"strings"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/sqlfence"
)

const shortIdle = 2 * time.Second

// succeed requires that the server frees the seal although the former owner stays paused. The
// plain update shows that this needs no eviction.
func (s *site) succeed(seals *table) {
	s.Helper()
	began := time.Now()
	must(s, errorOf(s.admin.ExecContext(s.patience(), "UPDATE tenure_fence SET owner = ''")))
	s.own(seals)
	s.Logf("the takeover took %v", time.Since(began))
}

// patience returns a context that ends before MySQL's default timeouts do.
func (s *site) patience() context.Context {
	return s.within(45 * time.Second)
}

func (s *site) within(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(s.Context(), d)
	s.Cleanup(cancel)
	return ctx
}

func TestOwnerStopsInTheMiddleOfARequest(t *testing.T) {
	each(t, perServer, func(s *site) {
		stalled, stall := context.WithCancel(s.Context())
		defer stall()
		s.relay(func(request []byte) func() bool {
			if bytes.Contains(request, []byte("stall")) {
				stall()
				<-s.Context().Done()
			}
			return nil
		})
		s.params = s.either("&default_query_exec_mode=exec", "")
		seals, err := sqlfence.Open(s.Context(), s.db(), sqlfence.IdleTimeout(shortIdle))
		must(s, err)
		former, err := seals.Seal(s.Context(), s.acquire("k"))
		must(s, err)
		go former.Tx(s.Context(), nil, func(tx *sql.Tx) error {
			large := strings.Repeat("x", 200_000) + "stall stall"
			return errorOf(tx.ExecContext(s.Context(), s.either("SELECT length($1)", "SELECT length(?)"), large))
		})
		<-stalled.Done()
		must(s, errorOf(seals.Seal(s.patience(), s.acquire("k"))))
	})
}

func TestOnlyFormerOwnersAreEvicted(t *testing.T) {
	each(t, onPostgres, func(s *site) {
		seals := s.open()
		impatient := s.open(sqlfence.IdleTimeout(shortIdle))
		neighbor, err := seals.seal(s.Context(), s.acquire("other"))
		must(s, err)
		resumeNeighbor := s.pauseInside(neighbor, insert(1))
		late := s.acquire("k")
		o := s.own(seals)
		resume := s.pauseInside(o, insert(2))
		s.wantError(errorOf(impatient.seal(s.patience(), late)), tenure.ErrFenced, "")
		must(s, errorOf(impatient.seal(s.patience(), o.lease)))
		must(s, resume())

		resume = s.pauseInside(o, insert(3))
		must(s, errorOf(impatient.seal(s.patience(), s.acquire("k"))))
		if resume() == nil {
			s.Error("the former owner has committed")
		}
		must(s, resumeNeighbor())
		s.wantItems(2)
	})
}

func TestSealWaitsIfItMayNotEvict(t *testing.T) {
	each(t, "^postgres", func(s *site) {
		resume := s.pauseInside(s.own(s.open(sqlfence.IdleTimeout(shortIdle))), insert(1))
		s.user = s.database
		s.exec("CREATE USER " + s.user)
		s.exec("GRANT SELECT, INSERT, UPDATE ON tenure_fence TO " + s.user)
		s.own(s.open(sqlfence.IdleTimeout(shortIdle)))
		if resume() == nil {
			s.Error("the former owner has committed")
		}
	})
}

func TestSilentOwner(t *testing.T) {
	t.Parallel()
	const large = `WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i+1 FROM s WHERE i < 900) SELECT repeat('x', 60000) FROM s`
	for name, work := range map[string]func(session) error{
		"idle":          insert(1),
		"unread result": func(tx session) error { return tx.unread(large) },
	} {
		t.Run(name, func(t *testing.T) {
			each(t, all, func(s *site) {
				if s.server == "mariadb" {
					s.params += "&idle_transaction_timeout=600&idle_write_transaction_timeout=600"
				}
				seals := s.open(sqlfence.IdleTimeout(shortIdle))
				resume := s.pauseInside(s.own(seals), work)
				s.succeed(seals)
				if resume() == nil {
					s.Error("the former owner has committed")
				}
				s.wantItems(0)
			})
		})
	}
}

// Without a lock timeout, each of these transactions would get the row in turn, and stay idle with it.
func TestSilentOwnerWithQueuedTransactions(t *testing.T) {
	each(t, perServer, func(s *site) {
		s.exec("INSERT INTO item VALUES (0)")
		seals := s.open(sqlfence.IdleTimeout(2 * shortIdle))
		former := s.own(seals)
		updates := make(chan error, 8)
		for range cap(updates) {
			go former.do(func(tx session) error {
				updates <- tx.exec("UPDATE item SET n = n + 1")
				<-s.Context().Done()
				return context.Canceled
			})
		}
		timeouts := 0
		for range cap(updates) {
			if err := <-updates; err != nil && strings.Contains(err.Error(), "timeout") {
				timeouts++
			}
		}
		if timeouts < cap(updates)/2 {
			s.Errorf("only %d of %d transactions have left the queue", timeouts, cap(updates))
		}
		s.succeed(seals)
	})
}

func (s *site) settings(in session) (text string) {
	s.Helper()
	must(s, in.text(s.either(
		`SELECT concat_ws(' ', current_setting('idle_in_transaction_session_timeout'), current_setting('tcp_user_timeout'), current_setting('lock_timeout'))`,
		`SELECT concat_ws(' ', @@wait_timeout, @@net_write_timeout, @@innodb_lock_wait_timeout, @@autocommit + 0)`), &text))
	return text
}

// wantSettings checks the settings inside transactions, and that the connection has its own afterwards.
func (s *site) wantSettings(want string) {
	s.connections = 1
	seals := s.open()
	state := func() string {
		var id string
		if s.server != "pgbouncer" {
			must(s, seals.pool.text(s.either("SELECT pg_backend_pid()::text", "SELECT connection_id()"), &id))
		}
		return id + ": " + s.settings(seals.pool)
	}
	before := state()
	o := s.own(seals)
	for _, result := range []error{nil, context.Canceled} {
		var got string
		err := o.do(func(tx session) error {
			got = s.settings(tx)
			return result
		})
		if err != result || got != want {
			s.Errorf("a transaction has the settings %q and the result %v, want %q and %v", got, err, want, result)
		}
		if after := state(); after != before {
			s.Errorf("the connection has changed from %q to %q", before, after)
		}
	}
}

func TestLimitsFollowTheTTL(t *testing.T) {
	each(t, all, func(s *site) { s.wantSettings(s.either("1min 60000 30s", "60 60 30 0")) })
}

func TestOwnTimeouts(t *testing.T) {
	each(t, direct, func(s *site) {
		s.params = s.either("&idle_in_transaction_session_timeout=20500&lock_timeout=7s", "&wait_timeout=20&net_write_timeout=21&innodb_lock_wait_timeout=7")
		if s.library != "mysql" {
			s.exec("ALTER DATABASE " + s.database + " SET tcp_user_timeout = '21s'")
		}
		s.wantSettings(s.either("20500ms 21000 7s", "20 21 7 0"))
		s.params = s.either("&idle_in_transaction_session_timeout=1d&lock_timeout=2h", "&wait_timeout=900&net_write_timeout=900&autocommit=0")
		s.wantSettings(s.either("1min 21000 30s", "60 60 30 0"))
	})
}
