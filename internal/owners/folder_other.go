//go:build !linux

package owners

// A Folder is a data directory that records owners. Only Linux has one.
type Folder struct{}

// Open returns nil, because this system records no owners.
func Open(string) (*Folder, error) { return nil, nil }

func (*Folder) save() error { return nil }

// Dead returns nil.
func (*Folder) Dead() []string { return nil }

// Released does nothing.
func (*Folder) Released() error { return nil }
