//go:build !linux

package cli

func markOrigin(string) {}

func readOrigin(string) string { return "" }
