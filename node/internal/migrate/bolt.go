package migrate

import (
	"errors"
	"fmt"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/raft"

	"example.com/tenure/internal/osfile"
	"example.com/tenure/node/internal/storage"
)

// maxFileBytes limits the files of format 1, which are read whole.
const maxFileBytes = 4 << 30

// readBolt reads the stable values and the log from a raft-boltdb file.
func readBolt(path string) (*nodeData, error) {
	b, err := osfile.ReadFile(path, maxFileBytes)
	if err != nil {
		return nil, err
	}
	stable, log, err := storage.ScanBolt(b)
	if err != nil {
		return nil, err
	}
	if len(stable) != 1 {
		return nil, errors.New("the stable values are missing")
	}
	data := &nodeData{values: stable[0]}
	var msgpack codec.MsgpackHandle
	for _, encoded := range log {
		entry := new(raft.Log)
		if err := codec.NewDecoderBytes(encoded, &msgpack).Decode(entry); err != nil {
			return nil, fmt.Errorf("decode a log entry: %w", err)
		}
		data.entries = append(data.entries, entry)
	}
	return data, nil
}
