package durable

import (
	"context"
	"fmt"

	"example.com/tenure/durable/internal/squeeze"
)

// putCompressed is putNamed for a key that 0.4.0 does not read. A payload that does not shrink
// is stored as it is. It returns the stored payload's size.
func (k keyStore) putCompressed(ctx context.Context, name string, payload []byte) (int, error) {
	compressed := squeeze.Compress(payload)
	if len(compressed) >= len(payload) {
		return len(payload), k.putNamed(ctx, name, payload)
	}
	if err := k.backend.Put(ctx, k.id, name, frameAs(compressedVersion, k.id+"/"+name, compressed)); err != nil {
		return 0, fmt.Errorf("write %s: %w", name, err)
	}
	return len(compressed), nil
}

// unframeObject returns the payload of an object, which may be compressed.
func unframeObject(path string, data []byte) ([]byte, error) {
	if versionOf(data) != compressedVersion {
		return unframe(path, data)
	}
	compressed, err := unframeAs(compressedVersion, path, data)
	if err != nil {
		return nil, err
	}
	payload, err := squeeze.Decompress(compressed, MaxObjectBytes)
	if err != nil {
		return nil, damagedError(path, err.Error())
	}
	return payload, nil
}
