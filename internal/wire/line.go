package wire

import (
	"fmt"
	"net"
	"time"
)

// lineBytes is the first size of a line's read buffer. A starved process opens many lines, and
// must avoid garbage collections.
const lineBytes = 512

// A Line is the calling end of a connection that has no goroutines: the caller writes and
// reads. It does not respond to pings, so the node closes it after 5 s without a call. A
// Line is not safe for concurrent use, and must be closed after an error.
type Line struct {
	conn   net.Conn
	frames *frameReader
	stream uint64
}

// NewLine takes over a connection whose hellos have been exchanged.
func NewLine(conn net.Conn) *Line {
	return &Line{conn: conn, frames: &frameReader{from: conn, most: MaxAnswer, heard: func() {}, buf: make([]byte, lineBytes)}}
}

// Call sends a request and returns the response, which is valid until the next call.
// It writes nothing after the deadline.
func (l *Line) Call(deadline time.Time, op, flags byte, payload []byte) ([]byte, error) {
	if err := l.conn.SetDeadline(deadline); err != nil {
		return nil, err
	}
	l.stream++
	if _, err := l.conn.Write(appendFrame(nil, frame{kind: kindRequest, stream: l.stream, op: op, flags: flags, payload: payload})); err != nil {
		return nil, err
	}
	for {
		f, err := l.frames.next()
		switch {
		case err != nil:
			return nil, err
		case f.kind == kindAnswer && f.stream == l.stream:
			return f.payload, nil
		case f.kind != kindPing:
			return nil, fmt.Errorf("%w: frame of kind %d on stream %d instead of the response", ErrProtocol, f.kind, f.stream)
		}
	}
}

// Close closes the connection.
func (l *Line) Close() { _ = l.conn.Close() }
