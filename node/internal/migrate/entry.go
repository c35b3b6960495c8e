package migrate

import (
	"fmt"

	"example.com/tenure/fsm"
)

// runLayouts has the fields of each kind of run, for [rewriter.copyFields].
// A run without an item layout holds ranges of tenure numbers.
var runLayouts = map[uint64]struct{ head, item string }{
	1:  {"nn0", "tt"},   // acquire; gains the one-off flag
	2:  {"nn0", "ttnn"}, // acquire of an expired tenure
	3:  {"nn0n", "tt"},  // acquire after a restore
	4:  {"nn", "tn"},    // renew by key
	5:  {"n", ""},       // renew by number
	6:  {"n", "tn"},     // release by key
	7:  {"n", "tt"},     // release by request ID
	8:  {"", ""},        // release by number
	9:  {"n", "tn"},     // forget by key
	10: {"", ""},        // forget by number
	11: {"", "tn0n0n"},  // cluster change; gains the epoch base and the version
}

// convertEntry re-encodes a command entry as [fsm.FirstVersion].
func convertEntry(old []byte) ([]byte, error) {
	r, err := newRewriter(old)
	if err != nil {
		return nil, err
	}
	r.copyBytes(1) // version
	for owners := r.copyNumber(); owners > 0 && r.err == nil; owners-- {
		r.copyFields("t")
	}
	for len(r.rest) > 0 {
		form := r.copyNumber()
		layout, ok := runLayouts[form]
		if !ok {
			return nil, fmt.Errorf("unknown command form %d", form)
		}
		count := r.copyNumber()
		r.copyFields(layout.head)
		for done := uint64(0); done < count && r.err == nil; done++ {
			if layout.item != "" {
				r.copyFields(layout.item)
			} else if slot, _ := r.copyNumber(), r.copyNumber(); slot&1 != 0 {
				done += r.copyNumber() + 1 // the rest of the range
			}
		}
	}
	entry, err := r.finish()
	if err == nil {
		_, err = fsm.DecodeEntry(entry)
	}
	return entry, err
}
