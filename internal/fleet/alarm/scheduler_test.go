package alarm

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestOverloadDoesNotLengthenTheBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const refusals = 30
		errBusy, reports := errors.New("busy"), 0
		s := New(Config{
			Mine:   func(string) bool { return true },
			Busy:   func(err error) bool { return err == errBusy },
			Report: func(string, error) { reports++ },
		})
		e := s.entry("a")
		e.hints = []hint{{at: now()}}
		for range refusals {
			s.finish(e, errBusy, false)
		}
		if e.notBefore != after(8*time.Second) || reports != refusals-busyFailures {
			t.Errorf("after refusals: retry at %d (now %d), %d reports", e.notBefore, now(), reports)
		}
		s.finish(e, errors.New("transient"), false)
		if e.notBefore != after(16*time.Second) {
			t.Errorf("after one error: retry at %d (now %d)", e.notBefore, now())
		}
	})
}
