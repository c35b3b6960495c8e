// Package process runs a plan with real processes. Every node and replica is a process on this
// host, with real data directories and TCP connections. Each direction of a link passes through
// a relay. The package needs Linux, but no privileges.
//
// The arena starts the current program again for each process, so main must begin with:
//
//	if process.IsChild() {
//		os.Exit(process.Child())
//	}
//
// The processes send their events to the arena over a pipe, so a kill loses no recorded event.
// All times come from CLOCK_MONOTONIC, which the processes of a host share.
//
// A run writes only to its own directories. Its processes shut down at the end, and get SIGKILL
// if the arena dies.
//
// A process that gets no CPU time on a busy host records a [history.Stall], which the checkers
// accept as the cause of a lost lease or a delay.
//
// This arena injects no disk errors or hangs. It uses the host's clocks unless the plan changes
// their rates.
package process
