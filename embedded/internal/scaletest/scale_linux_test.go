package scaletest

import (
	"fmt"
	"syscall"
	"testing"
	"time"

	"example.com/tenure/internal/longtest"
)

var scenarios = map[string]func(*fleet){
	"3-10-3": func(f *fleet) {
		f.add(7)
		voters := f.voters()
		f.stop(append(voters, f.others(voters...)[:4]...)...)
	},
	"rollouts": func(f *fleet) {
		for _, surge := range []int{1, 0} {
			for _, old := range f.running {
				f.add(surge)
				f.stop(old)
				f.add(1 - surge)
			}
		}
	},
	"blue-green": func(f *fleet) {
		blue := f.running
		f.add(3)
		f.stop(blue...)
	},
	"3-1-3": func(f *fleet) {
		f.stop(f.voters()[:2]...)
		f.voters()
		f.add(2)
	},
	"kills": func(f *fleet) {
		for _, which := range []int{0, 1, 0} {
			f.add(1)
			f.signal(syscall.SIGKILL, f.voters()[which])
			killed := time.Now()
			f.voters()
			f.Logf("replacing a voter took %.1f s", time.Since(killed).Seconds())
		}
	},
}

func TestFleet(t *testing.T) {
	longtest.Require(t)
	for _, child := range []bool{false, true} {
		for name, scenario := range scenarios {
			t.Run(fmt.Sprintf("%s,child=%v", name, child), func(t *testing.T) {
				t.Parallel()
				f := newFleet(t, child)
				f.create()
				scenario(f)
				f.verify()
			})
		}
	}
}

func TestFixedPeersToSeatsAndBack(t *testing.T) {
	longtest.Require(t)
	f := newFleet(t, false)
	all := f.next(3)
	fixed := f.fixedPeers(all)
	for _, s := range all {
		s.Peers = fixed
		f.start(s)
	}
	f.awaitReady()
	for _, back := range []bool{false, true} {
		for _, s := range all {
			f.stop(f.running[0])
			if back {
				s.Peers = fixed
			}
			f.start(s)
			f.awaitReady()
		}
	}
	f.verify()
}

func TestHundredReplicas(t *testing.T) {
	longtest.Require(t)
	f := newFleet(t, false)
	f.create()
	f.add(97)
	f.stop(f.voters()...)
	scenarios["kills"](f)
	f.stop(f.others(f.others(f.voters()...)[:3]...)...)
	f.verify()
}

func TestHundredThousandLeases(t *testing.T) {
	longtest.Require(t)
	f := newFleet(t, false)
	f.create()
	f.template.Leases = 25_000
	f.add(4)
	f.stop(f.voters()...)
	f.template.Leases = 0
	f.signal(syscall.SIGKILL, f.voters()[0])
	f.verify()
}

// A busy voter may lose its seat, but neither its leases nor a second seat.
func TestBusyVoter(t *testing.T) {
	longtest.Require(t)
	f := newFleet(t, false)
	f.template.Idle = true
	f.create()
	f.template.Idle = false
	f.add(2)
	f.must(f.voters()[0].cmd.Process.Signal(syscall.SIGUSR1))
	time.Sleep(30 * time.Second)
	before := f.voters()
	time.Sleep(30 * time.Second)
	if after := f.voters(); len(f.others(append(before, after...)...)) != 2 {
		t.Error("the voters keep changing")
	}
	f.verify()
}

func TestTheCheckFails(t *testing.T) {
	at := func(seconds int64) time.Time { return time.Unix(seconds, 0) }
	first := event{Kind: "write", Replica: "a", Epoch: 1, At: at(1), Fence: at(9)}
	for name, second := range map[string]event{
		"before the fence": {Kind: "write", Replica: "b", Epoch: 2, At: at(8)},
		"the same epoch":   {Kind: "write", Replica: "b", Epoch: 1, At: at(10)},
		"a lost write":     {Kind: "write", Replica: "b", Epoch: 2, At: at(10), Text: "lost"},
	} {
		if checkKey([]event{first, second}, map[string]bool{"": true}) == nil {
			t.Errorf("%s passes", name)
		}
	}
}
