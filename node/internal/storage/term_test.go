package storage

import (
	"errors"
	"testing"

	"github.com/hashicorp/raft"
)

func inFirstTerm(t *testing.T) (*guarded, Stores) {
	g := newGuarded(t, Memory())
	s := g.ForRaft()
	if err := s.Stable.SetUint64(keyCurrentTerm, 1); err != nil {
		t.Fatal(err)
	}
	return g, s
}

// The node's view reads the three values under the keys that every release uses.
func TestVoteIsOneWrite(t *testing.T) {
	g, s := inFirstTerm(t)
	writes := 0
	g.faults.on("Set", func() error {
		writes++
		return nil
	})
	err := errors.Join(s.Stable.SetUint64([]byte("CurrentTerm"), 7), s.Stable.SetUint64([]byte("LastVoteTerm"), 7), s.Stable.Set([]byte("LastVoteCand"), []byte("n2")))
	if err != nil || writes != 1 || g.TermPending() {
		t.Fatalf("%d writes, term pending: %v, error: %v", writes, g.TermPending(), err)
	}
	disk := g.ForNode().Stable
	term, _ := disk.GetUint64([]byte("CurrentTerm"))
	voteTerm, _ := disk.GetUint64([]byte("LastVoteTerm"))
	candidate, _ := disk.Get([]byte("LastVoteCand"))
	if term != 7 || voteTerm != 7 || string(candidate) != "n2" {
		t.Errorf("the disk has term %d, and a vote for %q in term %d", term, candidate, voteTerm)
	}
}

func TestTermIsStoredBeforeItsEffects(t *testing.T) {
	for call, effect := range map[string]func(Stores) error{
		"StoreLogs":   func(s Stores) error { return s.Log.StoreLog(command(4, 7)) },
		"DeleteRange": func(s Stores) error { return s.Log.DeleteRange(3, 3) },
		"Create": func(s Stores) error {
			_, err := s.Snapshots.Create(raft.SnapshotVersionMax, 9, 7, testConfiguration, 1, nil)
			return err
		},
	} {
		g, s := inFirstTerm(t)
		if err := errors.Join(s.Log.StoreLogs(commands(1, 3, 1)), s.Stable.SetUint64(keyCurrentTerm, 7)); err != nil {
			t.Fatal(err)
		}
		var stored uint64
		g.faults.on(call, func() error {
			stored, _ = g.ForNode().Stable.GetUint64(keyCurrentTerm)
			return nil
		})
		if err := effect(s); err != nil || stored != 7 {
			t.Errorf("%s ran with term %d on the disk, error: %v", call, stored, err)
		}
	}
}

func TestTermThatRisesDuringAWriteStaysPending(t *testing.T) {
	g, s := inFirstTerm(t)
	g.faults.on("Set", func() error { return s.Stable.SetUint64(keyCurrentTerm, 8) })
	if err := errors.Join(s.Stable.SetUint64(keyCurrentTerm, 7), g.StoreTerm()); err != nil || !g.TermPending() {
		t.Errorf("term pending: %v, error: %v", g.TermPending(), err)
	}
}
