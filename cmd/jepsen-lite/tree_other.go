//go:build !linux

package main

// Without /proc, signals go only to a replica's process group, through package child.
func canSplit() bool { return false }

const sigKill, sigStop, sigCont = 0, 0, 0

func signalAll([]int, int) {}

func adoptOrphans() {}
