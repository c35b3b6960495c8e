package storage

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
)

const branchFlag = 0x01

// ScanBolt returns the values in the stable bucket and the log bucket of a raft-boltdb
// file, in key order. Unlike bolt, it reports damage that hides values or exposes older
// ones: each page must be packed exactly, and be either used once or free.
func ScanBolt(b []byte) (stable, log [][]byte, err error) {
	f, meta, err := parseBolt(b)
	if err != nil {
		return nil, nil, err
	}
	s := boltScan{f, make([]bool, f.pages)}
	root, err := s.claim(order.Uint64(meta[16:]))
	if err != nil {
		return nil, nil, err
	}
	buckets, err := readLeaf(root, bucketFlag, "conf", "logs")
	if err == nil {
		stable, err = s.bucket(buckets[0])
	}
	if err == nil {
		log, err = s.bucket(buckets[1])
	}
	if err == nil {
		err = s.checkRestIsFree(order.Uint64(meta[32:]))
	}
	return stable, log, err
}

type boltScan struct {
	boltFile
	seen []bool // by page
}

var errBoltPage = errors.New("a page is malformed")

// claim returns a page to which nothing else has referred.
func (s boltScan) claim(id uint64) ([]byte, error) {
	page, err := s.page(id)
	for i := range uint64(len(page)) / s.pageSize {
		if s.seen[id+i] {
			return nil, fmt.Errorf("page %d is used twice", id+i)
		}
		s.seen[id+i] = true
	}
	return page, err
}

func (s boltScan) bucket(header []byte) ([][]byte, error) {
	if len(header) < bucketHead {
		return nil, errBoltPage
	}
	if id := order.Uint64(header); id != 0 {
		return s.subtree(id)
	}
	return s.values(header[bucketHead:])
}

func (s boltScan) subtree(id uint64) ([][]byte, error) {
	page, err := s.claim(id)
	if err != nil {
		return nil, err
	}
	return s.values(page)
}

// values returns the values in a page and below it.
func (s boltScan) values(page []byte) (values [][]byte, err error) {
	if len(page) < pageHead {
		return nil, errBoltPage
	}
	kind, count := order.Uint16(page[8:]), uint64(order.Uint16(page[10:]))
	used := pageHead + count*elementHead
	lostElements := count == 0 && len(bytes.Trim(page[pageHead:], "\x00")) > 0
	if kind != leafFlag && kind != branchFlag || used > uint64(len(page)) || lostElements {
		return nil, errBoltPage
	}
	for i := range count {
		at := pageHead + i*elementHead
		field := func(n uint64) uint64 { return uint64(order.Uint32(page[at+4*n:])) }
		position, keySize, valueSize := field(1), field(2), field(3)
		if kind == branchFlag {
			position, keySize, valueSize = field(0), field(1), 0
		}
		if at+position != used || used+keySize+valueSize > uint64(len(page)) {
			return nil, errBoltPage
		}
		used += keySize + valueSize
		below := [][]byte{page[used-valueSize : used]}
		if kind == branchFlag {
			if below, err = s.subtree(order.Uint64(page[at+8:])); err != nil {
				return nil, err
			}
		}
		values = append(values, below...)
	}
	return values, nil
}

func (s boltScan) checkRestIsFree(freelist uint64) error {
	page, err := s.claim(freelist)
	if err != nil {
		return err
	}
	count, ids := uint64(order.Uint16(page[10:])), page[pageHead:]
	if count == 0xFFFF { // the count overflowed into the first element
		count, ids = order.Uint64(ids), ids[8:]
	}
	for i := range min(count, uint64(len(ids))/8) {
		if id := order.Uint64(ids[8*i:]); id < s.pages {
			s.seen[id] = true
		}
	}
	if lost := slices.Index(s.seen[2:], false); lost >= 0 {
		return fmt.Errorf("page %d is neither used nor free", lost+2)
	}
	return nil
}
