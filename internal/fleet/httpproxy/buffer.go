package httpproxy

import (
	"io"
	"math/bits"
	"sync"
)

// pools[i] holds empty slices with a capacity of 1<<i bytes. The largest exceed mostKept.
var pools [22]sync.Pool

// A buffer is a byte slice that grows by exchanging its memory with the pools.
//
// That memory has carried the bytes of other clients, and will do so again after free. A buffer
// therefore has one user at a time, and no slice of it may outlast a call of grow or free.
type buffer struct {
	data   []byte
	pooled *[]byte // nil unless data goes back to a pool
}

// grow makes space for n more bytes.
func (b *buffer) grow(n int) {
	size := len(b.data) + n
	if size <= cap(b.data) {
		return
	}
	class := bits.Len(uint(max(size, 512) - 1))
	var larger buffer
	if class >= len(pools) {
		larger.data = make([]byte, 0, size)
	} else {
		larger.pooled = takeMemory(class)
		larger.data = *larger.pooled
	}
	larger.data = append(larger.data, b.data...)
	b.free()
	*b = larger
}

func takeMemory(class int) *[]byte {
	if memory, ok := pools[class].Get().(*[]byte); ok {
		return memory
	}
	memory := make([]byte, 0, 1<<class)
	return &memory
}

func (b *buffer) append(data []byte) {
	b.grow(len(data))
	b.data = append(b.data, data...)
}

// readOnce appends the result of one read, for which it offers at least size bytes.
func (b *buffer) readOnce(r io.Reader, size int) error {
	b.grow(size)
	n, err := r.Read(b.data[len(b.data):cap(b.data)])
	b.data = b.data[:len(b.data)+n]
	return err
}

// writeTo sends the bytes and frees the buffer. The memory is not reused after an error, because
// an HTTP/2 server returns early when a stream is reset, and may still be sending from it.
func (b *buffer) writeTo(w io.Writer) (n int, err error) {
	sent := *b
	*b = buffer{}
	if len(sent.data) > 0 {
		n, err = w.Write(sent.data)
	}
	if err == nil {
		sent.free()
	}
	return n, err
}

// free returns the memory to its pool, and leaves the buffer empty.
func (b *buffer) free() {
	if b.pooled != nil {
		pools[bits.Len(uint(cap(*b.pooled)-1))].Put(b.pooled)
	}
	*b = buffer{}
}
