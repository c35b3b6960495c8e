// Package drivers tests and benchmarks package sqlitedb with real SQLite libraries. It is a
// separate module, so that programs that use Tenure do not depend on them.
//
// The tests need Linux, a C compiler and the sqlite3 program.
package drivers
