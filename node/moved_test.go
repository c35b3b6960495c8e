package node_test

import (
	"bytes"
	"errors"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure/internal/wire"
	"example.com/tenure/node"
)

func (s *site) copyDir(from, to string) {
	s.dirs[to] = s.TempDir()
	s.must(os.CopyFS(s.dirs[to], os.DirFS(s.dirs[from])))
}

// move moves each node to the host ID-new and leaves its old directory behind.
func (s *site) move(ids ...string) {
	s.Helper()
	s.kill(ids...)
	for _, id := range ids {
		s.copyDir(id, id+"-new")
		s.start(id + "-new")
	}
	for _, id := range ids {
		s.ready(id + "-new")
	}
	time.Sleep(2 * time.Second)
}

// refuses starts nodes and checks that they stop without storing any log entry,
// and that they cannot be opened again.
func (s *site) refuses(want error, hosts ...string) {
	s.Helper()
	s.change = func(host string, cfg *node.Config) {
		cfg.Storage = tappedStorage{node.DiskStorage(cfg.Dir), func(entry *raft.Log) { s.Errorf("%s stored entry %d", host, entry.Index) }}
	}
	defer func() { s.change = nil }()
	errs := map[string]error{}
	for _, host := range hosts {
		errs[host] = s.open(host)
	}
	for host, err := range errs {
		if err == nil {
			err = s.stopped(host)
		}
		if again := s.open(host); !errors.Is(err, want) || !errors.Is(again, want) {
			s.Fatalf("%s stopped with %v; the next start returned %v", host, err, again)
		}
	}
}

func TestStaleCopyNeverTakesPart(t *testing.T) {
	t.Parallel()
	moves(t)
	onSite(t, "moved node is running", func(s *site) {
		s.bootstrap("n1", "n2", "n3")
		s.move("n1")
		s.refuses(node.ErrStaleCopy, "n1")
		s.grants("n1-new")
	})
	onSite(t, "copy starts at a third address", func(s *site) {
		s.bootstrap("n1", "n2", "n3")
		s.move("n1")
		s.kill("n1-new")
		s.copyDir("n1", "n1-other")
		s.refuses(node.ErrStaleCopy, "n1-other")
		s.start("n1-new")
		s.grants("n1-new")
	})
	onSite(t, "stale majority and one restarted witness", func(s *site) {
		s.bootstrap("n1", "n2", "n3")
		s.move("n1", "n2")
		s.kill("n1-new", "n2-new", "n3")
		s.start("n3")
		s.refuses(node.ErrStaleCopy, "n1", "n2")
	})
	onSite(t, "witness responds after the election timeout", func(s *site) {
		s.bootstrap("n1", "n2", "n3")
		s.move("n1", "n2")
		s.kill("n1-new", "n2-new")
		s.hosts["n3"].Freeze()
		time.AfterFunc(950*time.Millisecond, s.hosts["n3"].Thaw)
		s.refuses(node.ErrStaleCopy, "n1", "n2")
	})
	onSite(t, "witness was down during the move", func(s *site) {
		s.bootstrap("n1", "n2", "n3")
		s.kill("n3")
		s.move("n1")
		s.kill("n1-new")
		s.start("n3")
		s.ready("n3")
		s.kill("n2")
		s.refuses(node.ErrStaleCopy, "n1")
	})
	onSite(t, "witness becomes reachable later", func(s *site) {
		s.bootstrap("n1", "n2", "n3")
		s.move("n1", "n2")
		s.kill("n1-new", "n2-new", "n3")
		s.start("n1", "n2")
		time.Sleep(3 * time.Second)
		s.start("n3")
		for _, host := range []string{"n1", "n2"} {
			if err := s.stopped(host); !errors.Is(err, node.ErrStaleCopy) {
				s.Errorf("%s stopped with %v", host, err)
			}
		}
		s.start("n1-new")
		s.grants("n3")
	})
	onSite(t, "move made by an older release", func(s *site) {
		s.bootstrap("n1", "n2", "n3")
		s.move("n1")
		members := []string{"n1-new", "n2", "n3"}
		s.kill(members...)
		for _, host := range members {
			s.must(node.EraseMoves(s.dirs[host]))
		}
		s.start(members...)
		s.ready(members...)
		s.start("n1")
		if err := s.stopped("n1"); !strings.Contains(err.Error(), "copy of this node") {
			s.Errorf("the copy stopped with %v", err)
		}
		s.grants("n1-new")
	})
	onSite(t, "emptied copy replaces a lost node", func(s *site) {
		s.bootstrap("n1", "n2", "n3")
		s.move("n1")
		s.kill("n1-new")
		delete(s.dirs, "n1")
		s.start("n1")
		s.ready("n1")
	})
}

// A peer refuses the Raft stream of a stale copy that skipped its own check.
func TestStaleCopyGetsNoRaftStream(t *testing.T) {
	moves(t)
	onSite(t, "replayed handshake", func(s *site) {
		s.bootstrap("n1", "n2", "n3")
		greet := func(addr string, hello wire.Hello) (net.Conn, wire.Hello, error) {
			conn, err := s.net.Host("test").Dial(s.Context(), addr)
			s.must(err)
			s.Cleanup(func() { conn.Close() })
			peer, err := wire.Greet(s.Context(), conn, hello)
			return conn, peer, err
		}
		_, old, err := greet("n1:1", wire.Hello{Purpose: wire.PurposeAPI})
		s.must(err)
		old.Purpose = wire.PurposeRaft
		stream, _, err := greet("n2:1", old)
		s.must(err)
		s.move("n1")
		_ = stream.SetDeadline(time.Now().Add(time.Second))
		if _, err := stream.Read(make([]byte, 1)); errors.Is(err, os.ErrDeadlineExceeded) {
			s.Error("the stream from before the move is still open")
		}
		if _, _, err := greet("n2:1", old); err == nil || !strings.Contains(err.Error(), "stale copy") {
			s.Errorf("a new stream: %v", err)
		}
	})
}

func TestCloneDoesNotDisplaceTheMember(t *testing.T) {
	clone := func(s *site) {
		s.bootstrap("n1", "n2", "n3")
		s.kill("n3")
		s.copyDir("n3", "n3-clone")
		s.start("n3")
		s.ready("n3")
	}
	onSite(t, "clone cannot reach it", func(s *site) {
		clone(s)
		s.cut("n3-clone", "n3")
		s.start("n3-clone")
		time.Sleep(10 * time.Second)
		s.grants("n3")
	})
	onSite(t, "peer stops while it looks for the member", func(s *site) {
		clone(s)
		s.cut("n3-clone", "n1", "n3")
		s.start("n3-clone")
		s.hosts["n3"].Freeze()
		time.Sleep(1500 * time.Millisecond)
		s.must(s.nodes["n2"].Close())
		s.kill("n2", "n3-clone")
		s.hosts["n3"].Thaw()
		s.start("n2")
		s.ready("n2")
		s.grants("n3")
	})
	onSite(t, "clone advertises the same name", func(s *site) {
		clone(s)
		s.change = func(_ string, cfg *node.Config) { cfg.Advertise = "n3:1" }
		s.start("n3-clone")
		if err := s.stopped("n3-clone"); !strings.Contains(err.Error(), "copy of this node") {
			s.Errorf("the clone stopped with %v", err)
		}
		s.grants("n3")
	})
}

func TestSupersededNodesStayStopped(t *testing.T) {
	onSite(t, "until the restore is abandoned", func(s *site) {
		s.bootstrap("n1", "n2", "n3")
		var backup bytes.Buffer
		_, err := s.nodes["n1"].Backup(s.Context(), &backup)
		s.must(err)
		s.kill("n1", "n2", "n3")
		s.dirs["n1"] = s.TempDir()
		restored, err := node.Restore(s.Context(), bytes.NewReader(backup.Bytes()), node.RestoreConfig{ID: "n1", Dir: s.dirs["n1"], Network: s.net.Host("n1")})
		s.must(err)
		s.start("n1")
		s.refuses(node.ErrSuperseded, "n2", "n3")
		s.kill("n1")
		s.change = func(_ string, cfg *node.Config) { cfg.AbandonedRestore = "another" }
		if err := s.open("n2"); !errors.Is(err, node.ErrSuperseded) {
			s.Fatalf("with the wrong cluster ID: %v", err)
		}
		s.change = func(_ string, cfg *node.Config) { cfg.AbandonedRestore = restored.ClusterID }
		s.start("n2", "n3")
		s.kill("n2")
		s.change = nil
		s.start("n2")
		s.grants("n2")
	})
}

func TestMovedNodeIsNotTakenForACopy(t *testing.T) {
	moves(t)
	onSite(t, "back and forth beyond its history", func(s *site) {
		s.bootstrap("n2", "n1", "n3")
		s.dirs["n1-new"] = s.dirs["n1"]
		from, to := "n1", "n1-new"
		for i := range 40 {
			s.kill(from)
			s.start(to)
			if i%13 == 0 { // the other moves are interrupted
				s.ready(to)
			}
			if i == 0 {
				s.kill("n3") // misses the other moves
			}
			from, to = to, from
		}
		s.kill("n2")
		s.start("n3")
		s.grants(from)
	})
	onSite(t, "old host is silent", func(s *site) {
		s.bootstrap("n1", "n2", "n3")
		s.cut("n1", "n1-new", "n2", "n3")
		s.kill("n3")
		s.move("n1")
		s.grants("n1-new")
	})
}
