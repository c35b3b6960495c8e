package fleet

import (
	"bytes"
	"encoding/binary"
	"iter"
	"strconv"
	"sync"
)

// blockSize is the number of consecutive values that a key gets at a time. Histories store
// such values as ranges, and their six digits are unlikely to be in a message by chance.
const blockSize = 100_000

// A counter gives each write of a run its own value. The values of one key rise.
type counter struct {
	mu       sync.Mutex
	blocks   uint64            // the number of the last block that a key has taken
	last     map[string]uint64 // by key
	inFlight map[uint64]string // the key of each value that a replica may be writing
}

func newCounter() *counter {
	return &counter{last: make(map[string]uint64), inFlight: make(map[uint64]string)}
}

func (c *counter) next(key string) uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.last[key]%blockSize == 0 {
		c.blocks++
		c.last[key] = c.blocks * blockSize
	}
	c.last[key]++
	return c.last[key]
}

// track lets [counter.keyIn] recognize a value until forget is called.
func (c *counter) track(key string, value uint64) (forget func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.inFlight[value] = key
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.inFlight, value)
	}
}

// keyIn returns the key of a write in flight whose value is in a message, or "".
func (c *counter) keyIn(message []byte) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	for n := range numbersIn(message) {
		if key, ok := c.inFlight[n]; ok {
			return key
		}
	}
	return ""
}

// valuesIn returns the numbers in a message that can be the value of any write so far.
func (c *counter) valuesIn(message []byte) (values []uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for n := range numbersIn(message) {
		if n > blockSize && n <= (c.blocks+1)*blockSize {
			values = append(values, n)
		}
	}
	return values
}

// numbersIn yields every number that a message has as decimal text or as a big-endian integer.
func numbersIn(message []byte) iter.Seq[uint64] {
	return func(yield func(uint64) bool) {
		for digits := range bytes.FieldsFuncSeq(message, func(r rune) bool { return r < '0' || r > '9' }) {
			n, _ := strconv.ParseUint(string(digits), 10, 64) // an overflow gives no write's value
			if !yield(n) {
				return
			}
		}
		for rest := message; len(rest) >= 4; rest = rest[1:] {
			if !yield(uint64(binary.BigEndian.Uint32(rest))) {
				return
			}
		}
	}
}
