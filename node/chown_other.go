//go:build !unix

package node

// inheritOwner does nothing: new files inherit the directory's access rights.
func inheritOwner(dir string) error { return nil }
