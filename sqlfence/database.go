package sqlfence

import (
	"context"
	"strings"
	"time"
)

// A dialect has the statements for one kind of database. They contain placeholders such as {table},
// so they must run on the querier of a location.
type dialect struct {
	create   string // creates the table, which is a stored format
	describe string // returns the table's schema, and the layout of the column name unless the table is missing
	layout   string // the result of describe after create
	raise    string // stores a key, an epoch and an owner, unless the key has that epoch or a higher one
	read     string // returns a key's epoch and owner
	inline   bool   // whether the statements are formats for their arguments, instead of having parameters

	// qualify returns the table's quoted name in a schema, or its plain name for "".
	qualify func(schema string) string
	// names fills the placeholders for the table in a schema. named is the value of the option Schema, or "".
	names func(schema, named string) *strings.Replacer

	// prepareSeal starts the transaction of a seal. It returns the schema in which the connection finds the table.
	prepareSeal func(ctx context.Context, tx querier, l limits) (schema []byte, err error)
	// lock starts a fenced transaction. It returns the key's epoch, or 0 if the key has no row, and
	// the schema as above. Unless the transaction is read-only, that epoch cannot change until it ends.
	lock func(ctx context.Context, tx querier, key []byte, l limits, readOnly bool) (epoch uint64, schema []byte, err error)
	// conflict is the code with which lock fails if the row is newer than the transaction's snapshot.
	conflict string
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
