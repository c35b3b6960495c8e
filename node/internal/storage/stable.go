package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"slices"
)

// guardedStable is the guarded stable store as the node uses it. All values are
// read and written as one, under a checksum.
type guardedStable struct{ g *Guarded }

// Set stores a value.
func (s guardedStable) Set(key, value []byte) error {
	return s.g.storeValues(map[string][]byte{string(key): bytesValue(value)})
}

// SetUint64 stores a number. It is not read by Get, nor a value by GetUint64.
func (s guardedStable) SetUint64(key []byte, n uint64) error {
	return s.g.storeValues(map[string][]byte{string(key): numberValue(n)})
}

// Get returns a value, or an error with the text "not found".
func (s guardedStable) Get(key []byte) ([]byte, error) {
	value, err := s.get(key, kindBytes)
	if err != nil {
		return nil, err
	}
	return value, nil
}

// GetUint64 returns a number, or an error with the text "not found".
func (s guardedStable) GetUint64(key []byte) (uint64, error) {
	value, err := s.get(key, kindNumber)
	if err != nil {
		return 0, err
	}
	return binary.BigEndian.Uint64(value), nil
}

// storeValues writes the changes together with Raft's pending term.
func (g *Guarded) storeValues(changes map[string][]byte) error {
	return g.watched("storing a stable value", func() error {
		// One at a time: each writes what the one before left, and its own.
		g.stable.Lock()
		defer g.stable.Unlock()
		values, err := g.readValues()
		if err != nil {
			return err
		}
		maps.Copy(values, changes)
		term := g.pendingTerm.Load()
		if term != 0 {
			values[string(keyCurrentTerm)] = numberValue(term)
		} else if len(changes) == 0 {
			return nil // the previous writer has stored the term
		}
		defer g.speed.measure(stableSyncs)()
		if err := g.inner.Stable.Set(keyValues, encodeValues(values)); err != nil {
			return err
		}
		g.pendingTerm.CompareAndSwap(term, 0)
		return nil
	})
}

func (s guardedStable) get(key []byte, kind byte) (value []byte, err error) {
	err = s.g.watched("reading a stable value", func() error {
		values, err := s.g.readValues()
		if err != nil {
			return err
		}
		value = values[string(key)]
		if value != nil && (len(value) == 0 || value[0] != kind || (kind == kindNumber && len(value) != 1+8)) {
			return s.g.damage("the stable value %q is of another kind: %x", key, shorten(value))
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	if value == nil {
		return nil, errNotFound
	}
	return value[1:], nil
}

// readValues reads the stable values, of which there are none in a new store.
func (g *Guarded) readValues() (map[string][]byte, error) {
	sealed, err := g.inner.Stable.Get(keyValues)
	if isAbsent(err) || (err == nil && sealed == nil) {
		return make(map[string][]byte), nil
	}
	if err != nil {
		return nil, fmt.Errorf("the stable values: %w", err)
	}
	values, err := decodeValues(sealed)
	if err != nil {
		return nil, g.damage("its stable values: %v", err)
	}
	return values, nil
}

// The stable values are kept as one, under one key and one checksum. Each under
// its own key could be lost without a trace, by a flipped bit in the key, and a
// vote that is lost is a vote that can be cast again.
var keyValues = []byte("tenure")

// valuesVersion starts the encoding.
const valuesVersion = 1

// The kinds of stable values, with which each begins: a number is never read as
// bytes.
const (
	kindBytes  = 'b'
	kindNumber = 'n'
)

// encodeValues encodes values as
//
//	version | count | (key length | key | value length | value)... | CRC-32C
//
// with the keys in order, and varints for count and lengths.
func encodeValues(values map[string][]byte) []byte {
	b := []byte{valuesVersion}
	b = binary.AppendUvarint(b, uint64(len(values)))
	for _, key := range slices.Sorted(maps.Keys(values)) {
		b = binary.AppendUvarint(b, uint64(len(key)))
		b = append(b, key...)
		b = binary.AppendUvarint(b, uint64(len(values[key])))
		b = append(b, values[key]...)
	}
	return appendSum(b)
}

// decodeValues decodes exactly what encodeValues made.
func decodeValues(sealed []byte) (map[string][]byte, error) {
	if len(sealed) < 4 {
		return nil, fmt.Errorf("they have only %d bytes", len(sealed))
	}
	b, sum := sealed[:len(sealed)-4], sealed[len(sealed)-4:]
	if binary.BigEndian.Uint32(sum) != crc32.Checksum(b, castagnoli) {
		return nil, errBadSeal
	}
	if len(b) == 0 || b[0] != valuesVersion {
		return nil, fmt.Errorf("they are of an unknown version: %x", shorten(b))
	}
	count, n := binary.Uvarint(b[1:])
	if n <= 0 {
		return nil, errValuesShort
	}
	values := make(map[string][]byte)
	for b = b[1+n:]; count > 0; count-- {
		var key, value []byte
		var err error
		if key, b, err = cutField(b); err != nil {
			return nil, err
		}
		if value, b, err = cutField(b); err != nil {
			return nil, err
		}
		values[string(key)] = value
	}
	if !bytes.Equal(sealed, encodeValues(values)) {
		return nil, errors.New("they are not encoded as they should be")
	}
	return values, nil
}

var errValuesShort = errors.New("they end too soon")

// cutField returns the field that b begins with, and the rest.
func cutField(b []byte) (field, rest []byte, err error) {
	length, n := binary.Uvarint(b)
	if n <= 0 || length > uint64(len(b)-n) {
		return nil, nil, errValuesShort
	}
	b = b[n:]
	return b[:length:length], b[length:], nil
}
