package sqlfence

import (
	"context"
	"time"
)

// A dialect has the statements for one kind of database. Keys and owners are always parameters.
type dialect struct {
	create   string // creates the table, which is a stored format
	describe string // returns the layout of the column name, or "" if the table is missing
	layout   string // the result of describe after create
	raise    string // stores a key, an epoch and an owner, unless the key has that epoch or a higher one
	evict    string // terminates the transactions of a key whose seal is below an epoch; only on PostgreSQL
	read     string // returns a key's epoch and owner

	// prepareSeal starts the transaction of a seal.
	prepareSeal func(ctx context.Context, tx querier, l limits) error
	// lock starts a fenced transaction. It returns the key's epoch, or 0 if the key has no row.
	// Unless the transaction is read-only, that epoch cannot change until the transaction ends.
	lock func(ctx context.Context, tx querier, key []byte, l limits, readOnly bool) (uint64, error)
	// isConflict reports whether lock has failed because the row is newer than the transaction's snapshot.
	isConflict func(error) bool
	// commit commits a fenced transaction. After an error, unknown reports whether any of its
	// writes may have been committed.
	commit func(ctx context.Context, tx transaction) (unknown bool, err error)

	// sessionTimeouts are the variables of MySQL or MariaDB that limit a client's silence.
	sessionTimeouts []string
}

// limits are the timeouts that the server applies to one transaction.
type limits struct {
	idle     time.Duration
	lockWait time.Duration
}

// A pool hides the differences between database libraries.
type pool[T, O any] interface {
	// begin returns the library's transaction, and this package's view of it. ctx must stay valid
	// until the transaction ends. The pool applies the limits if the dialect cannot do that inside
	// the transaction.
	begin(ctx context.Context, options O, l limits) (T, transaction, error)
	readOnly(options O) bool
}

type transaction interface {
	querier
	commit(ctx context.Context) error
	// rollback returns sql.ErrTxDone if the library has ended the transaction before.
	rollback(ctx context.Context) error
	// end rolls the transaction back unless it has been committed, and returns its connection to the pool.
	end(ctx context.Context)
}

type querier interface {
	exec(ctx context.Context, statement string, args ...any) error
	queryRow(ctx context.Context, query string, args ...any) row
}

type row interface {
	Scan(dest ...any) error
}
