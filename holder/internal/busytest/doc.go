// Package busytest tests holders in starved processes, against real clusters. Its tests
// need Linux and LONG_TESTS=1. By default they simulate computation, which congests Go's
// scheduler in the same way but uses no CPU. This command runs the full check:
//
//	LONG_TESTS=1 go test ./holder/internal/busytest -run TestBusyHolderKeepsItsLeases -parallel 6 -compute -runs 10 -busy 1m -timeout 1h
package busytest
