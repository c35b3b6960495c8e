package seats

import (
	"bytes"
	"time"
)

// longestSilence is the longest time between two responses of a store that works.
const longestSilence = readInterval + recordReadTimeout

// A recordWatch is what a replica has seen of the record. Its methods are pure functions.
type recordWatch struct {
	record record
	// began and ended are the times of the last read or write that succeeded. They are zero before the first.
	began, ended time.Time

	since    time.Time // when the replica first saw this record
	replaced bool      // The replica has seen a different record before this one.
	faltered bool      // The store has failed since the replica first saw this record.
	failure  error     // failure is the store's last error, or nil after a success.

	clusterSince time.Time // when the replica first saw the recorded cluster
	defences     int       // The replica has seen that cluster remove this many challenges.
	defended     time.Time // The replica saw the latest removal at this time.
}

// saw returns the watch after a read or a write.
func (w recordWatch) saw(r record, began, ended time.Time) recordWatch {
	first := w.ended.IsZero()
	switch {
	case first || r.ClusterID != w.record.ClusterID:
		w.clusterSince = ended
		w.defences = 0
	case r.Challenge < w.record.Challenge:
		w.defences++
		w.defended = ended
	}
	switch {
	case first || !bytes.Equal(r.stored, w.record.stored):
		w.since = ended
		w.replaced = !first
		w.faltered = false
	case ended.Sub(w.ended) > longestSilence:
		w.faltered = true
	}
	w.record = r
	w.began = began
	w.ended = ended
	w.failure = nil
	return w
}

// failed returns the watch after a failure of the store. That voids the round, because the voters
// may have been unable to use the store too.
func (w recordWatch) failed(err error) recordWatch {
	w.faltered = true
	w.failure = err
	return w
}
