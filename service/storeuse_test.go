package service

import (
	"errors"
	"net/http"
	"strings"
	"testing"

	"example.com/tenure/internal/freeport"
	"example.com/tenure/internal/httpapi"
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

// withOwnSeed makes a replica its only seed, so that it finds no other.
func withOwnSeed(p *process) {
	runAlone(p)
	p.options.Seeds = []string{p.options.NodeListen}
}

func withAutoRecover(p *process) { p.options.AutoRecover = true }

func TestNoClusterIsCreatedOnTheStoreOfARunningFleet(t *testing.T) {
	s := newSite(t, 1)
	s.ready([]string{"r1"})
	automatic := s.start("automatic", withOwnSeed, withAutoRecover)
	automatic.awaitAdmin("/readyz", http.StatusServiceUnavailable, storeuse.ErrInUse.Error())
	automatic.stop()

	manual := s.start("manual", withOwnSeed)
	manual.awaitAdmin("/readyz", http.StatusServiceUnavailable, "tenure init")
	_, err := httpapi.ClientAt(http.DefaultClient, manual.options.NodeListen).Init(t.Context())
	if err == nil || !strings.Contains(err.Error(), storeuse.ErrInUse.Error()) {
		t.Errorf("init: %v", err)
	}
}
