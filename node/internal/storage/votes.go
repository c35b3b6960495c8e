package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"runtime/debug"
	"sync/atomic"

	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"

	"example.com/tenure/internal/osfile"
)

// votes are the stable values of a node in a bolt file: a few hundred bytes,
// which the guard keeps as one value under a checksum.
type votes struct {
	*raftboltdb.BoltStore
	path string
	// torn is set once a call has panicked. Bolt may then hold its locks for
	// ever, and closing it would wait for them.
	torn atomic.Bool
}

// makeVotes creates the file with an empty set of stable values, so that a missing set
// indicates damage.
func makeVotes(path string) error {
	v, err := openBolt(path)
	if err != nil {
		return err
	}
	return errors.Join(v.Set(keyValues, encodeValues(nil)), v.Close())
}

// openVotes opens the file unless it is damaged.
//
// Bolt can mistake a damaged file for an older state. It skips an unreadable meta page, and a
// flipped bit can lead it to a replaced value. Either would undo the newest vote. The newest
// value is therefore first read without bolt, and both readings must agree.
func openVotes(path string) (*votes, error) {
	b, err := osfile.ReadFile(path, maxFileBytes)
	if err != nil {
		return nil, fmt.Errorf("%s: can't be read: %w", path, err)
	}
	damaged := func(err error) error { return &DamageError{Name: path, What: err.Error()} }
	newest, err := readBolt(b)
	if err == nil {
		_, err = decodeValues(newest)
	}
	if err != nil {
		return nil, damaged(err)
	}
	v, err := openBolt(path)
	if err != nil {
		return nil, err
	}
	err = withFaults(path, func() error {
		found, err := v.Get(keyValues)
		if err == nil && !bytes.Equal(found, newest) {
			err = errors.New("bolt finds other values than the newest")
		}
		if err != nil {
			return damaged(err)
		}
		return nil
	})
	if err != nil {
		return nil, errors.Join(err, v.Close())
	}
	return v, nil
}

// openBolt opens a bolt file, or makes it. The list of free pages is kept on
// disk: without it bolt walks its pages on a goroutine of its own, where neither
// a recover nor the switch from faults to panics helps if a page can't be read.
func openBolt(path string) (v *votes, err error) {
	err = withFaults(path, func() error {
		store, err := raftboltdb.New(raftboltdb.Options{
			Path:                    path,
			MsgpackUseNewTimeFormat: true,
			BoltOptions:             &bbolt.Options{Timeout: lockWait, FreelistType: bbolt.FreelistMapType},
		})
		v = &votes{BoltStore: store, path: path}
		return err
	})
	if errors.Is(err, berrors.ErrTimeout) {
		return nil, errInUse(path)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: can't be opened: %w", path, err)
	}
	return v, nil
}

// Set implements raft.StableStore.
func (v *votes) Set(key, value []byte) error {
	return v.do(func() error { return v.BoltStore.Set(key, value) })
}

// Get implements raft.StableStore.
func (v *votes) Get(key []byte) (value []byte, err error) {
	err = v.do(func() (err error) { value, err = v.BoltStore.Get(key); return err })
	return value, err
}

// do makes a call, and notes if it panics.
func (v *votes) do(f func() error) error {
	returned := false
	defer func() {
		if !returned {
			v.torn.Store(true)
		}
	}()
	err := f()
	returned = true
	return err
}

// Close closes the file, unless a call has panicked.
func (v *votes) Close() error {
	if v.torn.Load() {
		return fmt.Errorf("%s: left open, because a call into it panicked: it can't be opened again before this process exits", v.path)
	}
	return v.BoltStore.Close()
}

// withFaults calls f, and returns a panic or a memory fault of it as an error.
func withFaults(path string, f func() error) (err error) {
	faults := debug.SetPanicOnFault(true)
	defer debug.SetPanicOnFault(faults)
	defer func() {
		if p := recover(); p != nil {
			err = &DamageError{Name: path, What: fmt.Sprintf("a call into it panicked: %v", p)}
		}
	}()
	return f()
}

// The format of a bolt file, as far as it has to be known to find one value in
// it. It is an array of pages, in the byte order of the machine. The first two are
// meta pages, written in turn; the newer one names the page with the root bucket.
// A page that holds elements has their heads first, and packs keys and values
// behind. A small bucket's only page is in its value.
const (
	boltMagic   = 0xED0CDAED
	metaSize    = 64
	pageHead    = 16 // id, flags, count, overflow
	elementHead = 16 // flags, position, length of the key, length of the value
	bucketHead  = 16 // its page, or 0, and a counter

	leafFlag     = 0x02
	freelistFlag = 0x10
	bucketFlag   = 1 // of an element
)

var order = binary.NativeEndian

// readBolt returns the newest value under keyValues. Everything on the way to it
// must be exactly as raft-boltdb makes it.
func readBolt(b []byte) ([]byte, error) {
	f, newer, err := parseBolt(b)
	if err != nil {
		return nil, err
	}
	if err := f.checkFree(order.Uint64(newer[32:])); err != nil {
		return nil, err
	}
	root, err := f.page(order.Uint64(newer[16:]))
	if err != nil {
		return nil, err
	}
	buckets, err := readLeaf(root, bucketFlag, "conf", "logs")
	if err != nil {
		return nil, err
	}
	conf := buckets[0]
	if len(conf) < bucketHead {
		return nil, errors.New("its bucket has no head")
	}
	leaf := conf[bucketHead:]
	if id := order.Uint64(conf); id != 0 {
		if leaf, err = f.page(id); err != nil {
			return nil, err
		}
	}
	values, err := readLeaf(leaf, 0, string(keyValues))
	if err != nil {
		return nil, err
	}
	return values[0], nil
}

// parseBolt checks both meta pages and returns the newer one.
func parseBolt(b []byte) (boltFile, []byte, error) {
	first, err := readMeta(b, 0)
	if err != nil {
		return boltFile{}, nil, fmt.Errorf("its first meta page: %w", err)
	}
	pageSize := uint64(order.Uint32(first[8:]))
	second, err := readMeta(b, pageSize)
	if err != nil {
		return boltFile{}, nil, fmt.Errorf("its second meta page: %w", err)
	}
	// A write that a power cut interrupts leaves the old meta page or the new
	// one, as all of it is in one sector of the disk.
	txid := func(meta []byte) uint64 { return order.Uint64(meta[48:]) }
	newer, older := first, second
	if txid(second) > txid(first) {
		newer, older = second, first
	}
	if txid(newer) != txid(older)+1 {
		return boltFile{}, nil, errors.New("its two meta pages do not belong together")
	}
	f := boltFile{b, pageSize, order.Uint64(newer[40:])}
	if f.pages > uint64(len(b))/pageSize {
		return boltFile{}, nil, fmt.Errorf("it has %d bytes, but should have %d pages of %d: it was cut short", len(b), f.pages, pageSize)
	}
	return f, newer, nil
}

// A boltFile is the content of a bolt file, with the size and number of its pages.
type boltFile struct {
	bytes           []byte
	pageSize, pages uint64
}

// page returns a page together with its overflow pages.
func (f boltFile) page(id uint64) ([]byte, error) {
	if id < 2 || id >= f.pages {
		return nil, fmt.Errorf("it refers to page %d of %d", id, f.pages)
	}
	b := f.bytes[id*f.pageSize:]
	more := uint64(order.Uint32(b[12:]))
	if order.Uint64(b) != id || id+more >= f.pages {
		return nil, fmt.Errorf("page %d is not as it was written", id)
	}
	return b[:(more+1)*f.pageSize], nil
}

// checkFree checks the free list, because bolt can loop indefinitely on a damaged one.
func (f boltFile) checkFree(id uint64) error {
	page, err := f.page(id)
	if err != nil {
		return err
	}
	count := int(order.Uint16(page[10:]))
	if order.Uint16(page[8:]) != freelistFlag || pageHead+8*count > len(page) {
		return errors.New("its list of free pages is not as it was written")
	}
	for i := range count {
		if free := order.Uint64(page[pageHead+8*i:]); free < 2 || free >= f.pages {
			return fmt.Errorf("it lists page %d of %d as free", free, f.pages)
		}
	}
	return nil
}

func readMeta(b []byte, at uint64) ([]byte, error) {
	if at+pageHead+metaSize > uint64(len(b)) {
		return nil, errors.New("it was cut short")
	}
	meta := b[at+pageHead:][:metaSize]
	sum := fnv.New64a()
	sum.Write(meta[:metaSize-8])
	if order.Uint32(meta) != boltMagic || order.Uint64(meta[metaSize-8:]) != sum.Sum64() {
		return nil, errBadSeal
	}
	return meta, nil
}

// readLeaf returns the values of a page with just these keys, all of one kind.
func readLeaf(page []byte, kind uint32, keys ...string) (values [][]byte, err error) {
	at := pageHead + len(keys)*elementHead // where the next key begins
	if len(page) < at || order.Uint16(page[8:]) != leafFlag || int(order.Uint16(page[10:])) != len(keys) {
		return nil, fmt.Errorf("a page does not hold %q", keys)
	}
	for i, key := range keys {
		head := page[pageHead+i*elementHead:]
		position, keySize, valueSize := int(order.Uint32(head[4:])), int(order.Uint32(head[8:])), int(order.Uint32(head[12:]))
		if order.Uint32(head) != kind || pageHead+i*elementHead+position != at || keySize != len(key) || at+keySize+valueSize > len(page) || string(page[at:at+keySize]) != key {
			return nil, fmt.Errorf("a page does not hold %q where it should", key)
		}
		at += keySize + valueSize
		values = append(values, page[at-valueSize:at])
	}
	return values, nil
}
