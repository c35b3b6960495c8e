package wire

import (
	"encoding/binary"
	"fmt"
	"io"
)

// ErrLegacyHello reports a hello from release 68f3dd0, which has the same magic and
// version number but a binary encoding.
var ErrLegacyHello = fmt.Errorf("%w: %s", ErrProtocol, legacyAdvice)

const legacyAdvice = "the protocol of release 68f3dd0 is not supported: rebuild Go clients with the current release; " +
	"for nodes, stop all of them, upgrade them and restart them with their data directories"

// Tags in the binary hello: the field number times 2, plus 1 for a text.
const (
	legacyVersionTag = 1 << 1
	legacyNodeTag    = 4<<1 | 1
	legacyCodeTag    = 10 << 1
	legacyMessageTag = 11<<1 | 1
)

func isLegacyHello(body []byte) bool { return len(body) > 0 && body[0] == legacyVersionTag }

// RefuseLegacy responds to an [ErrLegacyHello] in the encoding that its sender reads.
func RefuseLegacy(conn io.Writer, nodeID string) error {
	body := []byte{legacyVersionTag, 1, legacyNodeTag}
	body = append(binary.AppendUvarint(body, uint64(len(nodeID))), nodeID...)
	body = append(body, legacyCodeTag, byte(CodeVersion), legacyMessageTag)
	body = append(binary.AppendUvarint(body, uint64(len(legacyAdvice))), legacyAdvice...)
	_, err := conn.Write(append(binary.BigEndian.AppendUint16([]byte(Magic), uint16(len(body))), body...))
	return err
}
