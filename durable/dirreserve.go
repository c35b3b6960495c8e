package durable

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
)

const (
	reserveDir    = "reserve"
	reserveFilled = "filled" // exists only while all pieces do
	reservePieces = 4
	pieceBytes    = 64 << 10

	reserveAttempts = 20 // another process can take the freed space
)

// A reserve is files that keep space for replacing heads on a full disk, which opening
// and erasing a key require. Only a replacement spends it, and that frees the old head.
// Every other write first refills it. It is in pieces, because another program can take
// the space that one has freed.
type reserve struct {
	pieces int
	mu     sync.Mutex // held while the reserve is filled or spent
}

func isFull(err error) bool { return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) }

func (d *dirBackend) reservePath(name string) string { return filepath.Join(d.root, reserveDir, name) }

// fillReserve fails only on a full disk. It leaves any other error to the caller's write.
func (d *dirBackend) fillReserve() error {
	if d.reserve.pieces == 0 {
		return nil
	}
	if _, err := d.disk.read(d.reservePath(reserveFilled)); !errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	d.reserve.mu.Lock()
	defer d.reserve.mu.Unlock()
	if err := d.createPieces(); isFull(err) {
		return fmt.Errorf("%w; free space, or erase keys", err)
	}
	return nil
}

func (d *dirBackend) createPieces() error {
	if err := d.createRoot(); err != nil {
		return err
	}
	if err := d.disk.mkdirAll(d.reservePath("")); err != nil {
		return err
	}
	filler := make([]byte, pieceBytes)
	rand.Read(filler) // a file system may compress
	for i := range d.reserve.pieces {
		path := d.reservePath(strconv.Itoa(i))
		if err := d.disk.create(path, filler); err != nil && !errors.Is(err, fs.ErrExist) {
			_ = d.disk.removeAll(path) // a partial piece would pass for a whole one
			return err
		}
	}
	return d.disk.create(d.reservePath(reserveFilled), nil)
}

// withReserve frees one piece at a time until write no longer finds the disk full.
func (d *dirBackend) withReserve(write func() error) error {
	d.reserve.mu.Lock()
	defer d.reserve.mu.Unlock()
	err := write()
	for attempt := 0; isFull(err) && attempt < reserveAttempts; attempt++ {
		_ = d.disk.removeAll(d.reservePath(reserveFilled)) // write reports the outcome
		if pieces, _ := d.suffixes(d.reservePath(""), ""); len(pieces) > 0 {
			_ = d.disk.removeAll(d.reservePath(pieces[0]))
		}
		err = write()
	}
	return err
}
