// Package sqlfence has the tests of example.com/tenure/sqlfence that need drivers and real
// servers. .ci/checks/sqlfence starts those servers and runs the tests.
package sqlfence
