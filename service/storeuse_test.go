package service

import (
	"errors"
	"strings"
	"testing"

	"example.com/tenure/internal/freeport"
	"example.com/tenure/internal/storeuse"
)

func runAlone(p *process) {
	p.options.Peers = nil
	p.options.NodeListen = freeport.For(p)
}

func TestReplicaThatRunsAloneTakesOnlyTheStoreOfAStoppedFleet(t *testing.T) {
	s := newSite(t, 1)
	production := s.ready([]string{"r1"})[0]
	production.count(1)
	err := s.start("stray", runAlone).wait()
	if !errors.Is(err, storeuse.ErrInUse) || !strings.Contains(err.Error(), "TENURE_STORE") {
		t.Fatalf("beside the fleet: %v", err)
	}
	production.count(2)
	must(t, production.stop())

	heir := s.ready([]string{"heir"}, runAlone)[0]
	heir.count(3)
	s.start("r1")
	if err := heir.wait(); !errors.Is(err, storeuse.ErrInUse) {
		t.Errorf("after the fleet's return: %v", err)
	}
}
