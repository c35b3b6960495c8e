// Package placement chooses the replica that serves each tenant. Its functions
// are deterministic and use no I/O, clock or locks.
package placement
