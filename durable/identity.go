package durable

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"example.com/tenure"
	"example.com/tenure/durable/internal/contract"
	"example.com/tenure/durable/internal/files"
)

// ErrWrongStore means that the store is not the one that the cluster, this process or a
// key's lease belongs to, or that it is a copy that has not been adopted.
var ErrWrongStore = contract.ErrWrongStore

// The heads that belong to no key. A valid key is not empty and has no control character.
var (
	probeID    = keyID("")
	identityID = keyID("\x00identity")
	sweepID    = keyID("\x00sweep")
)

func isKeyID(id string) bool {
	return contract.IsID(id) && id != probeID && id != identityID && id != sweepID
}

// An Identity distinguishes a store from all others, including its copies.
type Identity struct {
	ID    string `json:"id"`              // random; empty if the store is unused, or was used only by 0.2.0
	Fleet string `json:"fleet,omitempty"` // set by Bind and Adopt

	Retention time.Duration `json:"retention,omitempty"` // 0 if [Store.SetRetention] was never called

	Copy       bool   `json:"copy,omitempty"`       // CopyTo wrote the store, and it has not been adopted
	Source     string `json:"source,omitempty"`     // the ID of a copy's source, if that had one
	Unfinished bool   `json:"unfinished,omitempty"` // the last CopyTo is running, or failed
}

// An identityRecord is the stored form of an Identity.
type identityRecord struct {
	Identity
	storedSettings
	Run string `json:"run,omitempty"` // names the last CopyTo, which alone may finish the copy
}

func (s *Store) readIdentity(ctx context.Context) (Identity, error) {
	r, _, err := readRecord[identityRecord](ctx, s.at(identityID))
	return r.Identity, err
}

// Identity reads the store's identity.
func (s *Store) Identity(ctx context.Context) (Identity, error) {
	id, err := s.readIdentity(ctx)
	if err != nil {
		return Identity{}, fmt.Errorf("durable: %w", err)
	}
	return id, nil
}

// checkIdentity reads the identity, and fails if this Store has seen another. An absent
// head is evidence only if this succeeds afterwards: a missing volume has no heads.
func (s *Store) checkIdentity(ctx context.Context) (Identity, error) {
	id, err := s.checkRecord(ctx)
	return id.Identity, err
}

// checkRecord is checkIdentity, and also returns the settings.
func (s *Store) checkRecord(ctx context.Context) (identityRecord, error) {
	pinned := s.pinned.Load()
	id, _, err := readRecord[identityRecord](ctx, s.at(identityID))
	switch {
	case errors.Is(err, ErrDamaged):
		return id, fmt.Errorf("%w (this is the store's identity, which 'tenure data adopt' replaces)", err)
	case err != nil:
		return id, err
	case pinned != nil && *pinned != id.ID:
		return id, fmt.Errorf("%w: %w: it had identity %s and now has %s; check that its volume is mounted", tenure.ErrUnavailable, ErrWrongStore, *pinned, id.name())
	case pinned == nil && id.ID != "":
		s.pinned.CompareAndSwap(nil, &id.ID)
	}
	s.retention.Store(int64(id.Retention))
	return id, nil
}

func (id Identity) name() string {
	if id.ID == "" {
		return "none"
	}
	return id.ID
}

// live refuses a copy, whose keys the next CopyTo would overwrite.
func (id Identity) live() error {
	if id.Copy {
		return fmt.Errorf("%w: store %s is a copy; to make it the fleet's store, run 'tenure data adopt'", ErrWrongStore, id.ID)
	}
	return nil
}

// createIdentity gives the store an identity unless it has one.
func (s *Store) createIdentity(ctx context.Context) error {
	id, err := updateRecord(ctx, s.at(identityID), func(id *identityRecord) error {
		if id.ID != "" || s.pinned.Load() != nil {
			return errUnchanged
		}
		id.ID = rand.Text()
		return nil
	})
	if err != nil {
		return err
	}
	if id.ID == "" || !s.pinned.CompareAndSwap(nil, &id.ID) {
		id.Identity, err = s.checkIdentity(ctx)
	}
	return cmp.Or(err, id.live())
}

// A record is a fact about the whole store, kept in a reserved head.
type record interface{ identityRecord | sweepRecord }

// errUnchanged makes updateRecord return the current record without a write.
var errUnchanged = errors.New("unchanged")

// readRecord returns the zero record and an empty version if there is none.
func readRecord[R record](ctx context.Context, k keyStore) (r R, version string, err error) {
	data, version, err := k.backend.Head(ctx, k.id)
	if errors.Is(err, ErrAbsent) {
		return r, "", nil
	}
	if err != nil {
		return r, "", fmt.Errorf("read the store's metadata: %w", err)
	}
	r, err = decodeRecord[R](k.id, data)
	return r, version, err
}

// updateRecord applies change to the current record, repeatedly until one swap succeeds.
func updateRecord[R record](ctx context.Context, k keyStore, change func(*R) error) (R, error) {
	for attempt, start := 0, time.Now(); ; attempt++ {
		r, version, err := readRecord[R](ctx, k)
		if err == nil {
			err = change(&r)
		}
		if err == errUnchanged {
			return r, nil
		} else if err != nil {
			return r, err
		}
		limited, cancel := context.WithTimeout(ctx, firstTimeout(attempt == 0))
		_, err = k.backend.Swap(limited, k.id, version, encodeRecord(k.id, r))
		cancel()
		if err == nil {
			return r, nil
		}
		if attempt == 0 {
			start = time.Now() // a slow backend may have used up the window
		}
		if err := backOff(ctx, attempt, start, err); err != nil {
			return r, fmt.Errorf("write the store's metadata: %w", err)
		}
	}
}

// resetIfDamaged replaces a damaged record with the zero record.
func resetIfDamaged[R record](ctx context.Context, k keyStore) error {
	r, version, err := readRecord[R](ctx, k)
	if files.RepairHead(err) {
		r, version, err = readRecord[R](ctx, k)
	}
	if errors.Is(err, ErrDamaged) && version != "" {
		_, err = k.backend.Swap(ctx, k.id, version, encodeRecord(k.id, r))
	}
	return err
}

func encodeRecord[R record](id string, r R) []byte {
	nonce := make([]byte, nonceBytes)
	rand.Read(nonce)
	text, _ := json.Marshal(r) // cannot fail for these types
	return frameAs(recordVersion, id+"/head", append(nonce, text...))
}

func decodeRecord[R record](id string, data []byte) (R, error) {
	var r, zero R
	payload, err := unframeAs(recordVersion, id+"/head", data)
	if err != nil {
		return zero, err
	}
	if len(payload) < nonceBytes || json.Unmarshal(payload[nonceBytes:], &r) != nil {
		return zero, damagedError(id+"/head", "invalid content")
	}
	return r, nil
}
