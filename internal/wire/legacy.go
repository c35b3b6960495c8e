package wire

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
)

// ErrLegacyHello reports a hello from release 68f3dd0, which has the same magic, version
// number and frames, but encodes messages as tagged fields.
var ErrLegacyHello = fmt.Errorf("%w: the protocol of release 68f3dd0 is not supported (it is also called 0.1.0a)", ErrProtocol)

var (
	errLegacyNode   = fmt.Errorf("%w: stop all nodes, upgrade them and restart them with their data directories", ErrLegacyHello)
	errLegacyClient = fmt.Errorf("%w: rebuild Go clients with the current release", ErrLegacyHello)
)

// A tag is the field number times 2, plus 1 for a text.
const (
	legacyHelloVersion      = 1 << 1
	legacyHelloPurpose      = 2 << 1
	legacyHelloNode         = 4<<1 | 1
	legacyHelloIncarnation  = 5<<1 | 1
	legacyHelloEntryVersion = 7 << 1
	legacyHelloCode         = 10 << 1
	legacyHelloMessage      = 11<<1 | 1

	legacyFailureKind  = 1 << 1
	legacyFailureField = 12<<1 | 1
	legacyFailureValue = 13<<1 | 1
	legacyFailureBound = 14<<1 | 1
)

const (
	legacyFailure = 1 // first byte of a response with an error
	legacyInvalid = 4 // the kind of an InvalidError
)

// checkLegacyHello returns an [ErrLegacyHello] if body is such a hello.
func checkLegacyHello(body []byte) error {
	switch {
	case bytes.Equal(body, []byte{legacyHelloVersion, 1, legacyHelloPurpose, byte(PurposeAPI), legacyHelloEntryVersion, 1}):
		return errLegacyClient
	case len(body) > 0 && body[0] == legacyHelloVersion:
		return errLegacyNode
	}
	return nil
}

// RefuseLegacy responds to cause, an [ErrLegacyHello], in the encoding that the peer
// reads. The caller sets a deadline on the connection and closes it.
//
// A client of that release hides the reason for a refused hello. Its hello is therefore
// accepted, and each of its requests fails instead.
func RefuseLegacy(conn io.ReadWriter, cause error, nodeID string) error {
	isClient := errors.Is(cause, errLegacyClient)
	body := appendLegacyText([]byte{legacyHelloVersion, 1}, legacyHelloNode, nodeID)
	body = appendLegacyText(body, legacyHelloIncarnation, "-")
	if !isClient {
		body = appendLegacyText(append(body, legacyHelloCode, byte(CodeVersion)), legacyHelloMessage, cause.Error())
	}
	_, err := conn.Write(append(binary.BigEndian.AppendUint16([]byte(Magic), uint16(len(body))), body...))
	if err != nil || !isClient {
		return err
	}
	return failLegacyRequests(conn)
}

func failLegacyRequests(conn io.ReadWriter) error {
	failure := appendLegacyText([]byte{legacyFailure, legacyFailureKind, legacyInvalid}, legacyFailureField, "client release")
	failure = appendLegacyText(failure, legacyFailureValue, "68f3dd0")
	failure = appendLegacyText(failure, legacyFailureBound, "newer: rebuild Go clients with the current release")
	for frames := newFrameReader(conn, maxHello, func() {}, nil); ; {
		request, err := frames.next()
		if err == nil && request.kind == kindRequest {
			_, err = conn.Write(appendFrame(nil, frame{kind: kindAnswer, stream: request.stream, payload: failure}))
		}
		if err != nil {
			return err
		}
	}
}

func appendLegacyText(dst []byte, tag byte, text string) []byte {
	return append(binary.AppendUvarint(append(dst, tag), uint64(len(text))), text...)
}
