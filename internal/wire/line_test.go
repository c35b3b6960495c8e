package wire

import (
	"bytes"
	"net"
	"testing"
	"time"
)

func TestLineReadsResponsesOfAnySize(t *testing.T) {
	near, far := net.Pipe()
	line := NewLine(near)
	defer line.Close()
	go func() {
		requests := newFrameReader(far, MaxRequest, func() {}, nil)
		for f, err := requests.next(); err == nil; f, err = requests.next() {
			_, _ = far.Write(appendFrame(nil, frame{kind: kindAnswer, stream: f.stream, payload: f.payload}))
		}
	}()
	for _, size := range []int{1, lineBytes, 3 * lineBytes, 2 * readerBytes, 1} {
		sent := bytes.Repeat([]byte{'x'}, size)
		got, err := line.Call(time.Time{}, OpLease, 0, sent)
		if err != nil || !bytes.Equal(got, sent) {
			t.Fatalf("got %d of %d bytes: %v", len(got), size, err)
		}
	}
}
