package fleet

import (
	"bytes"
	"encoding/binary"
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

// keyIn returns the key of a write in flight whose value is in a message, as decimal text or as a
// big-endian integer. It returns "" if there is none.
func (c *counter) keyIn(message []byte) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	for digits := range bytes.FieldsFuncSeq(message, func(r rune) bool { return r < '0' || r > '9' }) {
		value, _ := strconv.ParseUint(string(digits), 10, 64) // an overflow gives no tracked value
		if key, ok := c.inFlight[value]; ok {
			return key
		}
	}
	for ; len(message) >= 4; message = message[1:] {
		if key, ok := c.inFlight[uint64(binary.BigEndian.Uint32(message))]; ok {
			return key
		}
	}
	return ""
}
