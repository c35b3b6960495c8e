package httpapi

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/history"
	"example.com/tenure/internal/input"
)

func wantOnPage(t *testing.T, h http.Handler, path string, texts ...string) {
	t.Helper()
	_, content, _ := strings.Cut(ask(h, "GET", path, "").Body.String(), "<main>")
	content, _, _ = strings.Cut(content, "</main>")
	for _, text := range texts {
		if !strings.Contains(content, text) {
			t.Errorf("%s lacks %q:\n%s", path, text, content)
		}
	}
}

func TestPageDuringIncidents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		keys := []string{"notes/t/ann", "<b>&#"}
		for i := range 60 {
			keys = append(keys, fmt.Sprintf("cron-%02d", i))
		}
		cfg, f := populated(keys...)
		cfg.RestoreWait = func() time.Duration { return 90 * time.Second }
		h := NewHandler(cfg)
		wantOnPage(t, h, "/", "no key is granted for another 1m30s", `<tr class="bad"><td><a href="?fleet=notes">`, "no replica is running, 1 unserved",
			`<a href="?key=%3cb%3e%26%23">&lt;b&gt;&amp;#</a>`, `href="?cursor=cron-23"`)
		wantOnPage(t, h, "/?key=ann", "ann has no record", `?key=notes%2ft%2fann`)
		wantOnPage(t, h, "/?owner=r1&prefix=notes", "held, ")
		wantOnPage(t, h, "/?owner=r", "None.")
		wantOnPage(t, h, "/?fleet=mistyped", "No such fleet", "?fleet=notes")
		wantOnPage(t, h, "/?key=notes/t/ann&at=0s", "held by r1/x at epoch 1", "<rect", "replica=r1")
		f.notReady = errors.New("no leader")
		wantOnPage(t, h, "/", "cannot serve", "?fleet=notes")
		wantOnPage(t, h, "/?key=notes/t/ann", "gap: not recorded since")
		f.broken = errors.New("busy")
		wantOnPage(t, h, "/", "Not all fleets have been read")
	})
}

func TestPageShowsOnDemandAndQuarantine(t *testing.T) {
	cfg, _ := populated()
	s := NewHandler(cfg).(*server)
	s.fleets.rested = time.Now().Add(time.Hour)
	s.fleets.last = survey{complete: true, fleets: []fleetView{viewOfFleet(state.Status{
		Fleet: "f", OnDemand: true, Tenants: 7, Quarantined: []state.Quarantined{{Tenant: "poison", Crashes: 2}},
		Replicas: []state.Replica{{Member: state.Member{Replica: "r1"}, Full: true, MaxOpen: 7, Evictions: 41, Refusals: 42}},
	})}}
	wantOnPage(t, s, "/?fleet=f", "7 awake tenants", "1 quarantined, r1 is full", ">41<", ">42<", "f/t/poison", "Fleets are shown as of")
	wantOnPage(t, s, "/?key=asleep", "?key=f%2ft%2fasleep")
}

type followerBackend struct{ Backend }

func (b followerBackend) Status() tenure.Status {
	status := b.Backend.Status()
	status.Role, status.Leader, status.Waiting = tenure.RoleFollower, "n2", 0
	return status
}

func TestPageShowsQueuedAcquiresOnlyOnTheLeader(t *testing.T) {
	cfg, f := populated()
	f.waiting = 3
	wantOnPage(t, NewHandler(cfg), "/", "held: 0, queued acquires: 3.")
	cfg.Backend = followerBackend{f}
	wantOnPage(t, NewHandler(cfg), "/", "held: 0.</p>")
}

func TestTimeline(t *testing.T) {
	at := func(second int64) time.Time { return time.Unix(second, 0) }
	a, b := history.Tenure{Owner: "a", Epoch: 1}, history.Tenure{Owner: "b", Epoch: 2}
	var got []string
	for _, lane := range newTimeline([]history.Event{
		{Time: at(70), Cause: history.Takeover, From: b, To: a},
		{Time: at(50), Cause: history.Gap, Since: at(30)},
		{Time: at(10), Cause: history.Released, From: a},
		{Time: at(0), Cause: history.Acquired, To: a},
	}, at(100), at(90)).Lanes {
		for _, bar := range lane.Bars {
			got = append(got, fmt.Sprint(bar.X, "+", bar.Width, " ", lane.Label))
		}
	}
	slices.Sort(got)
	if want := []string{"0+10 a", "10+20 no owner", "30+20 not recorded", "50+20 b", "70+20 a", "90+10 expired"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestPageShowsProblemsAndHidesInternals(t *testing.T) {
	const member = "notes/m/r1/x?addr=a&hop=ABCDEFGHIJKLMNOPh&reports=1"
	cfg, _ := populated(member, "notes/t/ann", "jobs/plan/x",
		`notes/counts/r1/x/{"problem":{"k":"open","t":"<b>&","s":1,"c":"<i>damaged"}}`, `notes/counts/r1/x/{"series":"2AQGKTU="}`)
	h := NewHandler(cfg)
	wantOnPage(t, h, "/", "Fleet notes needs attention", "1 failing. Cause: &lt;i&gt;damaged", "jobs/plan/x", `href="?internal=1"`)
	wantOnPage(t, h, "/?fleet=notes", "fails to open", `/t/%3cb%3e%26">&lt;b&gt;&amp;</a>`, "Requests/s <strong>10<", "<title>40, 0s ago")
	wantOnPage(t, h, "/?key=%3Cb%3E%26", "Tenant &lt;b&gt;&amp;: fails to open")
	masked := "/?key=" + url.QueryEscape(input.MaskHop(member))
	wantOnPage(t, h, masked, "held, ")
	for path, internals := range map[string]bool{"/": false, "/?owner=r1": false, "/?internal=1": true, "/?prefix=notes/m/": true, masked: true} {
		if page := ask(h, "GET", path, "").Body.String(); strings.Contains(page, "ABCDEFGH") || strings.Contains(page, "notes/m/r1") != internals {
			t.Errorf("%s:\n%s", path, page)
		}
	}
}

func TestUnprobedMemberIsNoFailure(t *testing.T) {
	cfg, f := populated()
	h := NewHandler(cfg)
	wantOnPage(t, h, "/", "The cluster is degraded", "<td>unreachable")
	f.members[0].Reachable, f.members[1].Unprobed = true, true
	wantOnPage(t, h, "/", "Checking the other nodes", "<tr><td>n2<td>voter<td>unknown")
}
