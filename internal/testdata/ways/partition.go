package ways

import (
	"context"
	"net"

	"example.com/tenure/durable"
	"example.com/tenure/node"
)

// The replicas. The first two are the old side of the partition.
const (
	first = iota
	second
	third
	replicaCount
)

// A partition separates the old side from the third replica and from the store. It happens once.
type partition struct {
	begun, healed context.Context
	begin, heal   context.CancelFunc
}

func newPartition() *partition {
	p := new(partition)
	p.begun, p.begin = context.WithCancel(context.Background())
	p.healed, p.heal = context.WithCancel(context.Background())
	return p
}

// cross blocks while the partition lasts.
func (p *partition) cross(ctx context.Context) error {
	if p.begun.Err() != nil {
		select {
		case <-p.healed.Done():
		case <-ctx.Done():
		}
	}
	return ctx.Err()
}

// A dividedNetwork is one replica's network. The partition closes the connections that cross it, and blocks new ones.
type dividedNetwork struct {
	node.Network
	partition *partition
	beyond    func(addr string) bool
}

func (n *dividedNetwork) Dial(ctx context.Context, addr string) (net.Conn, error) {
	if !n.beyond(addr) {
		return n.Network.Dial(ctx, addr)
	}
	if err := n.partition.cross(ctx); err != nil {
		return nil, err
	}
	conn, err := n.Network.Dial(ctx, addr)
	if err == nil && n.partition.healed.Err() == nil {
		context.AfterFunc(n.partition.begun, func() { conn.Close() })
	}
	return conn, err
}

// A dividedBackend is the store as the old side sees it. The replicas store only heads.
type dividedBackend struct {
	durable.Backend
	partition *partition
}

func (b dividedBackend) Head(ctx context.Context, id string) ([]byte, string, error) {
	if err := b.partition.cross(ctx); err != nil {
		return nil, "", err
	}
	return b.Backend.Head(ctx, id)
}

func (b dividedBackend) Swap(ctx context.Context, id, old string, data []byte) (string, error) {
	if err := b.partition.cross(ctx); err != nil {
		return "", err
	}
	return b.Backend.Swap(ctx, id, old, data)
}
