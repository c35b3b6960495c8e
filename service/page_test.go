package service

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/keys"
	"example.com/tenure/internal/input"
)

func TestStatusPage(t *testing.T) {
	s := newSite(t, 1)
	all := s.ready([]string{"r1", "r2"})
	members, err := all[0].replica.Cluster().List(t.Context(), tenure.Listing{Prefix: keys.Fleet("tally").Members()})
	must(t, err)
	before, after, _ := strings.Cut(members.Views[0].Record.Key, "hop=")
	secret := after[:16]
	for _, p := range all { // The second replica has no node.
		request := func(method, target string) *httptest.ResponseRecorder {
			response := httptest.NewRecorder()
			p.replica.StatusPage().ServeHTTP(response, httptest.NewRequest(method, target, nil))
			return response
		}
		for _, target := range []string{"/a/b?internal=1&utm_source=chat", "/v1/leases?internal=1", "/v1/backup?internal=1"} {
			if page := request("GET", target).Body.String(); !strings.Contains(page, "hop="+input.HopMask) || strings.Contains(page, secret) {
				t.Errorf("%s shows no member key, or shows its secret:\n%s", target, page)
			}
		}
		found := func(parameter, guess string) int {
			query := url.Values{"prefix": {before}}
			query.Set(parameter, before+"hop="+guess)
			return strings.Count(request("GET", "/?"+query.Encode()).Body.String(), "<td>held, ")
		}
		if found("prefix", secret[:1]) == 0 || found("prefix", "0") == 0 || found("cursor", "0") == 0 || found("cursor", "z") == 0 {
			t.Error("a search distinguishes a right guess of the secret from a wrong one")
		}
		if code := request("POST", "/v1/release").Code; code != http.StatusMethodNotAllowed {
			t.Errorf("a POST got %d", code)
		}
		if code, _ := fetch("GET", p.options.Admin, "/"); code != http.StatusNotFound {
			t.Errorf("the admin port responds with %d", code)
		}
	}
	must(t, all[1].stop())
}
