package main

import (
	"context"
	"errors"
	"io"
	"math"
	"net"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
)

// A raftService serves requests on the leader. Its bugs are:
//
//   - no-barrier: a new leader reads before it has applied its predecessor's entries
//     (https://github.com/hashicorp/raft/issues/359).
//   - local-read: any replica reads from its memory (https://github.com/otoolep/hraftd/issues/22).
type raftService struct {
	raft *raft.Raft

	mu     sync.Mutex
	values map[string]string
}

func openRaft() (backend, error) {
	cfg := raft.DefaultConfig()
	cfg.LocalID = raft.ServerID(*id)
	cfg.LogLevel = "warn"
	cfg.SnapshotThreshold = math.MaxUint64
	disk, err := raftboltdb.NewBoltStore(*dir + "/raft.db")
	if err != nil {
		return nil, err
	}
	public, err := net.ResolveTCPAddr("tcp", *advertise)
	if err != nil {
		return nil, err
	}
	transport, err := raft.NewTCPTransport(*listen, public, 3, 2*time.Second, os.Stderr)
	if err != nil {
		return nil, err
	}
	s := &raftService{values: make(map[string]string)}
	s.raft, err = raft.NewRaft(cfg, s, disk, disk, raft.NewDiscardSnapshotStore(), transport)
	if err != nil {
		return nil, err
	}
	var members raft.Configuration
	for _, p := range peers() {
		members.Servers = append(members.Servers, raft.Server{ID: raft.ServerID(p.ID), Address: raft.ServerAddress(p.Addr)})
	}
	s.raft.BootstrapCluster(members) // it has no effect after a restart
	return s.serve, nil
}

func (s *raftService) serve(_ context.Context, key, value string) (list, error) {
	var err error
	switch {
	case value != "":
		err = s.raft.Apply([]byte(key+" "+value), time.Second).Error()
	case *bug == "no-barrier":
		err = s.raft.VerifyLeader().Error()
	case *bug != "local-read":
		err = s.raft.Barrier(time.Second).Error()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return list{Values: s.values[key]}, err
}

func (s *raftService) Apply(entry *raft.Log) any {
	key, value, _ := strings.Cut(string(entry.Data), " ")
	s.mu.Lock()
	defer s.mu.Unlock()
	s.values[key] += value + "\n"
	return nil
}

func (*raftService) Snapshot() (raft.FSMSnapshot, error) { return nil, errors.ErrUnsupported }
func (*raftService) Restore(io.ReadCloser) error         { return errors.ErrUnsupported }
