// Package scaletest scales and redeploys a fleet of real processes with voter seats. It checks
// that owners never overlap, that no running replica's gate closes, and that no acknowledged
// write is lost. It has only tests:
//
//	LONG_TESTS=1 go test -count 10 -run TestFleet ./embedded/internal/scaletest
package scaletest
