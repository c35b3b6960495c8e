package local

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func newSlots(limit int) *slots { return &slots{limit: limit, taken: make(map[string]*slot)} }

func expectTaken(t *testing.T, s *slots, want string, background int) {
	t.Helper()
	got := strings.Join(slices.Sorted(maps.Keys(s.taken)), "")
	if got != want || s.background != background || s.byUse.Len() != len(want) {
		t.Fatalf("%q have slots, %d in the background and %d by use; want %q and %d", got, s.background, s.byUse.Len(), want, background)
	}
	for name, slot := range s.taken {
		if !isClosed(slot.granted) {
			t.Fatalf("%s was not notified", name)
		}
	}
}

func TestSlotsAreGrantedInOrderAndToBackgroundWorkLast(t *testing.T) {
	s := newSlots(2)
	s.request("a", true)
	s.request("b", false)
	s.request("z", true)
	withdrawn := s.request("w", false)
	s.request("c", false)
	s.request("d", false)
	s.withdraw(withdrawn)
	s.withdraw(s.taken["b"])
	s.free("absent")
	expectTaken(t, s, "ab", 1)
	s.free("a")
	expectTaken(t, s, "bc", 0)
	s.free("b")
	expectTaken(t, s, "cd", 0)
	s.free("c")
	expectTaken(t, s, "dz", 1)
	s.taken["z"].promote()
	s.taken["z"].promote()
	expectTaken(t, s, "dz", 0)
	if isClosed(withdrawn.granted) {
		t.Error("a withdrawn request was granted")
	}
}

func TestSlotAboveTheLimitIsPaidBack(t *testing.T) {
	s := newSlots(1)
	s.request("a", false)
	s.request("b", false)
	s.take(s.request("n", false))
	expectTaken(t, s, "an", 0)
	s.free("a")
	expectTaken(t, s, "n", 0)
	s.free("n")
	expectTaken(t, s, "b", 0)
}

func TestRequestsGetSlotsWhileAnExcessCloses(t *testing.T) {
	s := newSlots(5)
	for _, name := range "abcdexyz" {
		s.request(string(name), false)
	}
	s.limit = 2
	for i, want := range []string{"bcde", "cdex", "dex", "exy", "xy"} {
		s.free("abcde"[i : i+1])
		expectTaken(t, s, want, 0)
	}
	s.free("x")
	expectTaken(t, s, "yz", 0)
}

func TestVictimIsTheLeastRecentlyUsedIdleTenant(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSlots(3)
		for _, name := range []string{"a", "b", "c"} {
			s.request(name, false)
		}
		expect := func(busy, want string) {
			t.Helper()
			if got := s.victim(time.Second, func(name string) bool { return !strings.Contains(busy, name) }); got != want {
				t.Fatalf("the victim is %q, want %q", got, want)
			}
		}
		expect("", "")
		time.Sleep(time.Second)
		expect("", "a")
		s.taken["a"].touch(time.Now())
		expect("b", "c")
		expect("c", "") // each has been used or was busy just now
		time.Sleep(time.Second)
		expect("", "a")
	})
}
