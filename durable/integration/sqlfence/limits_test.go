package sqlfence_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"example.com/tenure/sqlfence"
)

const shortIdle = 2 * time.Second

// succeed requires that a new owner can seal the key although the former owner stays paused.
func (s *site) succeed(seals *table) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), 45*time.Second) // MySQL's own timeouts are longer.
	defer cancel()
	began := time.Now()
	must(s, errorOf(seals.seal(ctx, s.acquire("k"))))
	s.Logf("Seal took %v", time.Since(began))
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
