package sqlitedb

import (
	"fmt"
	"hash/crc32"
	"runtime/debug"
	"slices"
)

// A checkpoint changes the database file, so its time does not reveal another writer, such
// as an operator who copies an old file over it. SQLite would then base commits on old pages.
// A canary detects every program that truncates the file first. An audit looks for the others.
// macOS is not known to discard the canary, so only the other checks count there.

const canaryText = "\x00canary\x00"

// A canary is a private mapping of a file's first page, with a change that the file lacks. The
// kernel discards that change if the file is truncated to nothing, which SQLite never does.
type canary []byte

// alive reports false once the file has been emptied. While it is empty, the read faults.
func (c canary) alive() bool {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() { _ = recover() }()
	return string(c) == canaryText
}

// An audit compares auditPages pages, plus two for each frame since the previous audit.
const auditPages = 32

// audit compares the next pages of the database file with the log. It exempts the pending
// pages, which are not in the log yet.
func (s *shipper) audit(pending []uint32) error {
	f, m := s.follower, s.image
	settled := min(f.seen.backfilled, f.frames) // these frames are in the file and were read
	if f.seen.salt != f.salt {
		settled = 0
	}
	var suspects []uint32
	page := make([]byte, f.pageSize)
	for range min(len(m.sums), auditPages+2*f.unaudited) {
		s.audited = s.audited%uint32(len(m.sums)) + 1
		if err := m.readPage(s.audited, page); err != nil {
			return err
		}
		if crc32.Checksum(page, castagnoli) != m.sums[s.audited-1] && !slices.Contains(pending, s.audited) {
			suspects = append(suspects, s.audited)
		}
	}
	f.unaudited = 0
	if len(suspects) == 0 {
		return nil
	}
	x, err := f.index()
	if err != nil {
		return err
	}
	if x.salt != f.salt {
		settled = 0
	}
	unsettled, err := f.lastFrames(settled, x.frames, maxPages)
	for _, number := range suspects {
		truncated := number > f.pageCount || x.frames > 0 && number > x.pageCount
		if _, ok := unsettled[number]; err == nil && !ok && !truncated {
			return fmt.Errorf("%w in page %d", errLocalDamage, number)
		}
	}
	return err
}
