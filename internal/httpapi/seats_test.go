package httpapi

import (
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"

	"example.com/tenure/auth"
)

type fakeSeed struct {
	Keeper
	callers []string
}

func (*fakeSeed) Attach(func() Status)     {}
func (*fakeSeed) Seats() *Seats            { return new(Seats) }
func (s *fakeSeed) NoteCaller(addr string) { s.callers = append(s.callers, addr) }

func TestOnlyANodeIntroducesItself(t *testing.T) {
	seed := new(fakeSeed)
	for addr, role := range map[string]auth.Role{"node:1": auth.Node, "reader:1": auth.Read, "admin:1": auth.Admin, "": auth.Node, "node:1/path": auth.Node} {
		handler := NewHandler(Config{
			Backend: newFake(), Keeper: seed,
			LogEnd: func() LogEnd { return LogEnd{} },
			Caller: func(*http.Request) auth.Caller { return auth.Caller{Role: role} },
		})
		request := httptest.NewRequest(http.MethodGet, "/v1/status", nil)
		request.Header.Set(CallerHeader, addr)
		response := httptest.NewRecorder()
		handler.ServeHTTP(response, request)
		if response.Code != http.StatusOK {
			t.Errorf("%q got status %d", addr, response.Code)
		}
	}
	if !slices.Equal(seed.callers, []string{"node:1"}) {
		t.Errorf("the callers are %q", seed.callers)
	}
}
