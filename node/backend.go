package node

import (
	"context"
	"errors"
	"io"

	"example.com/tenure"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/outcome"
)

// backend is a node as the HTTP API sees it.
type backend struct{ *Node }

func (b backend) Backup(ctx context.Context, w io.Writer) error {
	_, err := b.Node.Backup(ctx, w)
	return err
}

// WriteMetrics adds the process metrics. Node.WriteMetrics omits them, because an
// embedder's registry has its own.
func (b backend) WriteMetrics(w io.Writer) error {
	write := b.Node.WriteMetrics
	if b.cfg.Keeper != nil {
		write = b.cfg.Keeper.WriteMetrics
	}
	return errors.Join(write(w), writeProcessMetrics(w))
}

var _ httpapi.Initializer = backend{}

func (b backend) InitCluster(ctx context.Context) (httpapi.InitResponse, error) {
	if b.cfg.Keeper != nil {
		return b.cfg.Keeper.Init(ctx)
	}
	result, err := b.Init(ctx)
	return httpapi.InitResponse{ClusterID: result.ClusterID, Created: result.Created}, err
}

// Ready is the keeper's readiness if there is one, because a spare's node is never ready.
func (b backend) Ready() error {
	if b.cfg.Keeper != nil {
		return b.cfg.Keeper.Ready()
	}
	return b.Node.Ready()
}

func (b backend) Status() tenure.Status {
	s := b.Node.Status()
	if b.cfg.Keeper == nil || s.Err != "" {
		return s
	}
	s.WaitsFor = ""
	if err := b.Ready(); err != nil {
		s.WaitsFor = outcome.Reason(err)
	}
	if s.ClusterID == "" {
		s.Role = httpapi.RoleSpare
	}
	return s
}

func (b backend) logEnd() httpapi.LogEnd {
	return httpapi.LogEnd{
		Predecessors: b.self.Get().Predecessors,
		HighestEpoch: max(b.machine.HighestGranted(), b.machine.Base()), // a restored cluster can be lost before its first grant
		LastTerm:     b.raft.LastTerm(),
		LastIndex:    b.raft.Status().LastIndex,
	}
}
