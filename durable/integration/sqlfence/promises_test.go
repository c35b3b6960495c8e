package sqlfence_test

import (
	"cmp"
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"reflect"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/lib/pq"

	"example.com/tenure"
	"example.com/tenure/sqlfence"
)

// random returns a generator for the test, and logs how to repeat its choices.
func (s *site) random() *rand.Rand {
	seed, err := strconv.ParseUint(cmp.Or(os.Getenv("SEED"), fmt.Sprint(rand.Uint32())), 10, 64)
	must(s, err)
	s.Logf("replay: SEED=%d GOFLAGS=-run=%s .ci/checks/sqlfence %s", seed, s.Name(), s.either("postgres", "mysql"))
	return rand.New(rand.NewPCG(seed, 0))
}

func pick[T any](r *rand.Rand, choices ...T) T {
	return choices[r.IntN(len(choices))]
}

func namesSchema(err error) bool {
	return err != nil && strings.Contains(err.Error(), "sqlfence.Schema")
}

// TestNoFormerOwnerCommits moves the connections of three replicas between schemas, inside and
// outside their transactions, while the replicas take a key from each other.
func TestNoFormerOwnerCommits(t *testing.T) {
	each(t, all, func(s *site) {
		r := s.random()
		s.open()
		a, b, empty := s.schema("a"), s.schema("b"), s.schema("empty")
		s.createSeals(a)
		s.createSeals(b)
		// Each move says whether the connection then finds the table in the default schema.
		type move struct {
			statement string
			home      bool
		}
		moves := []move{{s.use(s.home()), true}, {s.use(s.home()), true}, {s.use(a), false}, {s.use(b), false}, {s.use(empty), false}}
		if s.library != "mysql" {
			moves = append(moves, move{s.use(empty) + ", public", true}, move{s.use(a) + ", public", false})
		}
		write := "INSERT INTO " + s.quote(s.home()) + ".item VALUES (1)"
		commits := 0
		for round := range 6 {
			key := fmt.Sprint("k", round)
			named := round%2 == 0
			s.connections = pick(r, 1, 1, 3)
			// PgBouncer shares the connections of all replicas, and a larger pool hides which one has moved.
			predictable := s.connections == 1 && s.server != "pgbouncer"
			var replicas [3]*table
			var away [3]bool
			for i := range replicas {
				// Behind PgBouncer, Open must not get a connection that an earlier round has moved.
				if s.server == "pgbouncer" && i == 0 {
					s.reconnect()
				}
				if named {
					replicas[i] = s.open(sqlfence.Schema(s.home()))
				} else {
					replicas[i] = s.open()
				}
			}
			// check requires the error that names the option exactly if the connection has moved without it.
			check := func(i int, err error) {
				if named && namesSchema(err) || predictable && !named && namesSchema(err) != away[i] {
					s.Fatalf("round %d: replica %d, whose connection has moved: %v, got %v", round, i, away[i], err)
				}
			}
			var owners [3]*owner
			var latest *owner
			for range 60 {
				i, m := r.IntN(3), pick(r, moves...)
				switch action := r.IntN(4); {
				case action == 0:
					must(s, replicas[i].pool.exec(m.statement))
					away[i] = !m.home
				case action == 1 || owners[i] == nil:
					o, err := replicas[i].seal(s.Context(), s.acquire(key))
					check(i, err)
					if !namesSchema(err) {
						must(s, err)
						owners[i], latest = o, o
					}
				default:
					ran := false
					err := owners[i].do(func(tx session) error {
						ran = true
						return errors.Join(tx.exec(m.statement), tx.exec(write))
					})
					check(i, err)
					switch {
					case ran && owners[i] != latest:
						s.Fatalf("round %d: a former owner has run its function after Seal, with the result %v", round, err)
					case ran:
						must(s, err)
						commits++
						away[i] = !m.home
					case namesSchema(err):
						must(s, owners[i].lease.AssertHeld())
					case owners[i] != latest && errors.Is(err, tenure.ErrFenced):
						owners[i] = nil
					default:
						s.Fatalf("round %d: replica %d got %v", round, i, err)
					}
				}
			}
		}
		if got := s.number("SELECT count(*) FROM " + s.quote(s.home()) + ".item"); got != commits || commits == 0 {
			s.Errorf("%d commits have stored %d items", commits, got)
		}
		for _, other := range []string{a, b} {
			if s.number("SELECT count(*) FROM "+s.quote(other)+".tenure_fence") != 0 {
				s.Errorf("a replica has sealed a key in %s", other)
			}
		}
	})
}

// logins are the ways to give a login the documented rights. $L is that login, and $R is a role with the grants.
var logins = []struct {
	name     string
	setup    []string
	separate bool // whether the former owner has another login
}{
	{"inherits", []string{"CREATE USER $L IN ROLE $R"}, false},
	{"default role", []string{"CREATE USER $L IN ROLE $R", "ALTER ROLE $L SET role = $R"}, false},
	{"NOINHERIT", []string{"CREATE USER $L NOINHERIT IN ROLE $R", "ALTER ROLE $L SET role = $R"}, false},
	{"the login may signal", []string{"CREATE USER $L IN ROLE $R, pg_signal_backend", "ALTER ROLE $L SET role = $R"}, true},
	{"the role may signal", []string{"CREATE USER $L NOINHERIT IN ROLE $R", "ALTER ROLE $L SET role = $R", "GRANT pg_signal_backend TO $R"}, true},
}

// TestNoFormerOwnerBlocksSeal stalls a former owner for much longer than the test waits, so only an
// eviction lets Seal succeed. TestEvictionDelay in the main module checks the length of the wait.
func TestNoFormerOwnerBlocksSeal(t *testing.T) {
	t.Parallel()
	for _, login := range logins {
		t.Run(login.name, func(t *testing.T) {
			each(t, onPostgres, func(s *site) {
				r := s.random()
				s.ttl = time.Second
				s.open()
				role := s.grantedRole()
				expand := strings.NewReplacer("$L", s.database, "$R", role).Replace
				for _, statement := range login.setup {
					s.exec(expand(statement))
				}
				s.user = s.database
				if login.separate {
					s.user += "_former"
					s.exec("CREATE USER " + s.user + " IN ROLE " + role)
				}
				former := s.open(sqlfence.IdleTimeout(time.Hour))
				resumeNeighbor := s.pauseInside(s.ownKey(former, "neighbor"), insert(1))

				setting := pick(r, "statement_timeout = 0", "statement_timeout = 300", "lock_timeout = 100", "default_transaction_isolation = serializable")
				stall := pick(r, "SELECT 1", "SELECT pg_sleep(3600)")
				o := s.own(former)
				inside := make(chan error)
				stalled, resume := context.WithCancel(s.Context())
				defer resume()
				late := start(func() error {
					return o.do(func(tx session) error {
						inside <- errors.Join(tx.exec("SET LOCAL statement_timeout = 0"), insert(2)(tx))
						err := tx.exec(stall)
						<-stalled.Done()
						return err
					})
				})
				must(s, <-inside)

				s.user = s.database
				s.exec("ALTER ROLE " + s.user + " SET " + setting)
				s.connections = pick(r, 1, 4)
				idle := pick(r, 0, time.Hour)
				seals := s.open(sqlfence.IdleTimeout(idle))
				limit, announced, renew := pick(r, 200*time.Millisecond, time.Hour), pick(r, true, false), pick(r, true, false)
				s.Logf("%s; %s; IdleTimeout %v; each call has %v, as a deadline: %v, and a new lease: %v", stall, setting, idle, limit, announced, renew)
				patience, lease := s.patience(), s.acquire("k")
				for {
					ctx, cancel := limited(patience, limit, announced)
					_, err := seals.seal(ctx, lease)
					cancel()
					if err == nil {
						break
					}
					if patience.Err() != nil {
						s.exec("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'PgSleep'")
						s.Fatalf("the former owner still blocks Seal: %v", err)
					}
					if renew {
						lease = s.acquire("k")
					}
				}
				resume()
				if <-late == nil {
					s.Error("the former owner has committed")
				}
				must(s, resumeNeighbor())
				s.wantItems(1)
			})
		})
	}
}

// limited returns a context that is cancelled after d. It has a deadline only if that is announced.
func limited(ctx context.Context, d time.Duration, announced bool) (context.Context, context.CancelFunc) {
	if announced {
		return context.WithTimeout(ctx, d)
	}
	ctx, cancel := context.WithCancel(ctx)
	time.AfterFunc(d, cancel)
	return ctx, cancel
}

// A process that exits after its call has failed cannot evict later.
func TestOneCallWithAShortDeadlineEvicts(t *testing.T) {
	each(t, "postgres-pgx$", func(s *site) {
		seals := s.open()
		resume := s.pauseInside(s.own(seals), insert(1))
		ctx, cancel := context.WithTimeout(s.Context(), 3*time.Second) // The usual wait is 30 s.
		defer cancel()
		_, _ = seals.seal(ctx, s.acquire("k")) // On a busy machine, the eviction can outlast the call.
		must(s, errorOf(s.admin.ExecContext(s.within(15*time.Second), "UPDATE tenure_fence SET owner = ''")))
		if resume() == nil {
			s.Error("the former owner has committed")
		}
	})
}

func TestErrorNamesTheRightToEvict(t *testing.T) {
	each(t, "postgres-pgx$", func(s *site) {
		resume := s.pauseInside(s.own(s.open()), insert(1))
		s.user = s.database
		s.exec("CREATE USER " + s.user + " IN ROLE " + s.grantedRole())
		s.params = "&lock_timeout=50"
		if _, err := s.open().seal(s.patience(), s.acquire("k")); err == nil || !strings.Contains(err.Error(), "the same login or the role pg_signal_backend") {
			s.Errorf("got %v, want an error that names the right", err)
		}
		must(s, resume())
	})
}

// A preparingConnector hides a driver's optional methods, so package sql prepares every statement.
type preparingConnector struct{ driver.Connector }

func (c preparingConnector) Connect(ctx context.Context) (driver.Conn, error) {
	conn, err := c.Connector.Connect(ctx)
	return struct{ driver.Conn }{conn}, err
}

func TestEvictionThroughAWrappedDriver(t *testing.T) {
	each(t, "postgres-pq$", func(s *site) {
		resume := s.pauseInside(s.own(s.open()), insert(1))
		connector, err := pq.NewConnector(s.dsn() + "&lock_timeout=500")
		must(s, err)
		db := sql.OpenDB(preparingConnector{connector})
		defer db.Close()
		seals, err := sqlfence.Open(s.Context(), db)
		must(s, err)
		must(s, errorOf(seals.Seal(s.patience(), s.acquire("k"))))
		if resume() == nil {
			s.Error("the former owner has committed")
		}
	})
}

// A restore locks the whole table. An eviction that waited for it would occupy a connection in vain.
func TestNoEvictionWithoutAFormerOwner(t *testing.T) {
	each(t, "postgres-pgx$", func(s *site) {
		s.open()
		s.params = "&lock_timeout=50"
		seals := s.open()
		restore, err := s.admin.Begin()
		must(s, err)
		defer restore.Rollback()
		must(s, errorOf(restore.Exec("LOCK TABLE tenure_fence")))
		_, err = seals.seal(s.patience(), s.acquire("k"))
		if err == nil || !strings.Contains(err.Error(), "lock timeout") || strings.Contains(err.Error(), "evict") {
			s.Errorf("got %v, want only the lock timeout of the seal", err)
		}
	})
}

func TestOwnerStopsInsideSeal(t *testing.T) {
	each(t, "postgres-pgx$", func(s *site) {
		s.ttl = time.Second
		seals := s.open(sqlfence.IdleTimeout(time.Hour))
		stalled, stall := context.WithCancel(s.Context())
		defer stall()
		s.relay(func(request []byte) func() bool {
			if commitRequest.Match(request) {
				stall()
				<-s.Context().Done()
			}
			return nil
		})
		go s.open(sqlfence.IdleTimeout(time.Hour)).seal(s.Context(), s.acquire("k"))
		<-stalled.Done()
		must(s, errorOf(seals.seal(s.patience(), s.acquire("k"))))
	})
}

// The eviction of an abandoned Seal is held back until the successor is writing.
func TestLateEvictionSparesTheSuccessor(t *testing.T) {
	t.Parallel()
	for _, isolation := range []string{"read committed", "repeatable read"} {
		t.Run(isolation, func(t *testing.T) {
			each(t, "postgres-pgx$", func(s *site) {
				s.exec("ALTER DATABASE " + s.database + " SET default_transaction_isolation = '" + isolation + "'")
				seals := s.open()
				resumeFormer := s.pauseInside(s.own(seals), insert(1))
				reached, proceed := make(chan struct{}, 1), make(chan struct{})
				s.relay(func(request []byte) func() bool {
					if strings.Contains(string(request), "pg_terminate_backend") {
						reached <- struct{}{}
						<-proceed
					}
					return nil
				})
				slow, lease := s.open(sqlfence.IdleTimeout(shortIdle)), s.acquire("k")
				result := start(func() error { return errorOf(slow.seal(s.Context(), lease)) })
				<-reached
				must(s, resumeFormer())
				resume := s.pauseInside(s.own(seals), insert(2)) // on the former owner's connection
				close(proceed)
				s.wantError(<-result, tenure.ErrFenced, "")
				must(s, resume())
			})
		})
	}
}

// Programs retry after a timeout by comparing the driver's error, or by asserting its type.
func TestOwnTimeoutsAreExplainedAndTheirErrorsUnchanged(t *testing.T) {
	each(t, all, func(s *site) {
		s.exec("INSERT INTO item VALUES (0)")
		seals := s.open(sqlfence.IdleTimeout(time.Second))
		check := func(name string, explained bool, work func(session) error) {
			var log strings.Builder
			var own error
			ctx := hclog.WithContext(s.Context(), hclog.New(&hclog.LoggerOptions{Output: &log}))
			err := s.own(seals).tx(ctx, sql.TxOptions{}, func(tx session) error {
				own = work(tx)
				return own
			})
			if err == nil || own != nil && !reflect.DeepEqual(err, own) {
				s.Fatalf("%s: got %v, want a failure that leaves the function's error %v unchanged", name, err, own)
			}
			if text := log.String() + err.Error(); strings.Contains(text, "sqlfence.IdleTimeout") != explained {
				s.Errorf("%s: the log and the error are %q, but should name the option: %v", name, text, explained)
			}
		}
		// afterTimeout calls next once the server has ended the transaction, which frees its seal.
		afterTimeout := func(next func(session) error) func(session) error {
			return func(tx session) error {
				s.exec("UPDATE tenure_fence SET owner = ''")
				return next(tx)
			}
		}
		check("another error", false, afterTimeout(func(session) error { return errors.New("own") }))
		check("a statement", true, afterTimeout(insert(1)))
		check("a commit", true, afterTimeout(func(session) error { return nil }))
		obstacle, err := s.admin.Begin()
		must(s, err)
		defer obstacle.Rollback()
		must(s, errorOf(obstacle.Exec("UPDATE item SET n = 1")))
		check("a wait for a lock", true, run("UPDATE item SET n = 2"))
		check("NOWAIT", false, func(tx session) error {
			if s.server != "mariadb" { // Its error for NOWAIT is that of a lock timeout.
				must(s, tx.exec(s.either("SELECT pg_sleep(0.6)", "DO sleep(0.6)")))
			}
			return tx.exec("SELECT n FROM item FOR UPDATE NOWAIT")
		})
	})
}

func TestReadOnlyTransactionHasNoLimit(t *testing.T) {
	each(t, onPostgres, func(s *site) {
		seals := s.open()
		want := s.settings(seals.pool)
		must(s, s.own(seals).tx(s.Context(), sql.TxOptions{ReadOnly: true}, func(tx session) error {
			if got := s.settings(tx); got != want {
				s.Errorf("the transaction has the settings %q, want %q", got, want)
			}
			s.own(seals) // It blocks no Seal.
			return nil
		}))
	})
}
