package httpapi

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	_ "embed" // the page's parts
	"encoding/base64"
	"fmt"
	"html/template"
	"io"
	"slices"
	"strings"
	"time"

	"example.com/tenure"
	"example.com/tenure/auth"
	"example.com/tenure/internal/fleet/load"
	"example.com/tenure/internal/fleet/state"
	"example.com/tenure/internal/history"
	"example.com/tenure/internal/input"
)

//go:embed page.html
var pageHTML string

//go:embed page.css
var pageStyle string

//go:embed page.js
var pageScript string

var pageTemplate = template.Must(template.New("page").Funcs(template.FuncMap{
	"name": tenure.Quote, "utc": utc, "problem": state.Replica.Problem,
	"rate": load.Rate, "latency": load.Latency, "minute": load.LastMinute, "first": firstRows[state.Problem],
}).Parse(pageHTML))

// pagePolicy lets the page load nothing but itself, and talk to its node only.
var pagePolicy = fmt.Sprintf("default-src 'none'; style-src 'sha256-%s'; script-src 'sha256-%s'; connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
	sumOf(pageStyle), sumOf(pageScript))

func sumOf(text string) string {
	sum := sha256.Sum256([]byte(text))
	return base64.StdEncoding.EncodeToString(sum[:])
}

func utc(t time.Time) string {
	if t.IsZero() {
		return "unknown"
	}
	return t.UTC().Format(time.DateTime)
}

// A pageView is the content of the read-only status page.
type pageView struct {
	Style  template.CSS
	Script template.JS
	Now    time.Time

	Key, At, Prefix, Owner, Fleet, Replica string // from the query

	Status   tenure.Status
	Seats    *Seats // nil with fixed voters
	Level    string // "", "warn" or "bad"
	Headline string
	Advice   []string
	Problems []string // with the query

	Fleets    []fleetView // that the caller may read
	Detail    *fleetView  // the selected one
	FleetNote string      // if Fleets is incomplete or old

	Listed  bool
	Reveal  string // link to the same listing with the keys that it hides
	Leases  []tenure.View
	More    string // link to the next page of Leases
	Changes []history.Event

	NoRecord bool
	Sleeping []string // the keys that Key would have as an on-demand tenant
	History  *history.Page
	AtTime   time.Time
	Timeline *timeline
}

// Overview reports whether the page shows the whole cluster.
func (v *pageView) Overview() bool { return v.Key+v.Prefix+v.Owner+v.Fleet+v.Replica == "" }

var pageParameters = []string{"key", "at", "before", "prefix", "owner", "fleet", "replica", "cursor", "internal"}

// page serves the status page.
func (s *server) page(r *request) (any, error) {
	values, err := query(r, pageParameters...)
	if err != nil {
		return nil, err
	}
	v := &pageView{
		Style: template.CSS(pageStyle), Script: template.JS(pageScript), Status: s.backend.Status(),
		Key: values.Get("key"), At: values.Get("at"), Prefix: values.Get("prefix"), Owner: values.Get("owner"),
		Fleet: values.Get("fleet"), Replica: values.Get("replica"),
	}
	ctx, cancel := context.WithTimeout(r.Context(), fleetWait+searchTime)
	defer cancel()
	if v.Key != "" {
		v.Key = Unmask(ctx, guardedKeys{localState{s.backend}, r.guard}, v.Key)
		values.Set("key", v.Key)
	}
	v.showFleets(s.fleets.latest(localState{s.backend}), r.guard.Caller)
	if s.keeper != nil {
		v.Seats = s.keeper.Seats()
	}
	v.summarize(s.backend.Ready(), s.restoreWait())
	v.summarizeStarvation(s.starvation())
	v.Now = time.Now()
	show := s.showLeases
	if v.Key != "" {
		show = s.showKey
	}
	if err := show(ctx, r, values, v); err != nil {
		v.Problems = append(v.Problems, err.Error())
	}
	var text bytes.Buffer
	if err := pageTemplate.Execute(&text, v); err != nil {
		return nil, err
	}
	header := r.writer.Header()
	header.Set("Content-Type", "text/html; charset=utf-8")
	header.Set("Content-Security-Policy", pagePolicy)
	header.Set("Referrer-Policy", "no-referrer")
	_, _ = io.WriteString(r.writer, input.MaskHop(text.String())) // fails only if the client is gone
	return nil, nil
}

// showFleets adds the fleets that the caller may read.
func (v *pageView) showFleets(all survey, caller auth.Caller) {
	for _, f := range all.fleets {
		if caller.RoleFor(f.Fleet+"/") < auth.Read {
			continue
		}
		v.Fleets = append(v.Fleets, f)
		if f.Fleet == v.Fleet {
			f.Replicas = slices.DeleteFunc(slices.Clone(f.Replicas), func(r state.Replica) bool { return v.Replica != "" && r.Replica != v.Replica })
			v.Detail = &f
		}
	}
	switch age := time.Since(all.started); {
	case !all.complete:
		v.FleetNote = "Not all fleets have been read yet."
	case age > 3*fleetWait:
		v.FleetNote = fmt.Sprintf("Fleets are shown as of %v ago.", age.Round(time.Second))
	}
	if all.complete && v.Fleet != "" && v.Detail == nil {
		v.Problems = append(v.Problems, "No such fleet: "+tenure.Quote(v.Fleet))
	}
}

// report adds a finding. The first one is the headline.
func (v *pageView) report(level, finding, advice string) {
	if v.Headline == "" {
		v.Level, v.Headline = level, finding
	} else {
		advice = finding + ". " + advice
	}
	v.Advice = append(v.Advice, advice)
}

// summarizeFleets reports the problems of the selected tenant, then those of its fleet
// or of all fleets.
func (v *pageView) summarizeFleets() {
	fleets := v.Fleets
	if v.Detail != nil {
		fleets = []fleetView{*v.Detail}
	}
	for _, f := range fleets {
		tenant := strings.TrimPrefix(v.Key, f.Fleet+"/t/")
		for _, p := range f.Problems {
			if v.Key != "" && p.Tenant == tenant {
				v.report("bad", "Tenant "+tenure.Quote(tenant)+": "+p.Kind.Describe(),
					fmt.Sprintf("On %s since %s UTC: %s", strings.Join(p.Replicas, ", "), utc(p.Since), p.Cause))
			}
		}
	}
	for _, f := range fleets {
		if f.Attention == "" || len(v.Advice) >= 5 {
			continue
		}
		advice := "State: " + f.Attention + "."
		if len(f.Problems) > 0 && v.Detail == nil && v.Key == "" { // the other views list the causes
			advice += " Cause: " + f.Problems[0].Cause
		}
		v.report("bad", "Fleet "+tenure.Quote(f.Fleet)+" needs attention", advice)
	}
}

// summarizeStarvation adds advice about processes whose goroutines wait for a CPU.
func (v *pageView) summarizeStarvation(s Starvation) {
	if s.SchedulerDelayMillis != 0 {
		v.Advice = append(v.Advice, fmt.Sprintf("This process is starved: goroutines waited up to %d ms for a CPU in the last minute.", s.SchedulerDelayMillis))
	}
	if s.SlowLeader != "" {
		v.Advice = append(v.Advice, "The leader "+s.SlowLeader+" responds late to all other voters. Run 'tenure transfer', and check its host and network.")
	}
	if len(s.StarvedHolders) > 0 {
		v.Advice = append(v.Advice, "These holders are starved of CPU, and renew over their lifelines: "+strings.Join(s.StarvedHolders, ", "))
	}
}

// summarize reports the health of the cluster, the worst finding first.
func (v *pageView) summarize(notReady error, restoreWait time.Duration) {
	s := &v.Status
	if s.Err != "" || notReady != nil {
		v.report("bad", "This node cannot serve requests", cmp.Or(s.Err, "Waiting for: "+s.WaitsFor))
		v.Advice = append(v.Advice, "Everything below is this node's last known state, and may be out of date.")
		return
	}
	if restoreWait > 0 {
		v.report("bad", fmt.Sprintf("Restored or recovered: no key is granted for another %v", restoreWait.Round(time.Second)), "Leases of the previous cluster may be valid until then.")
	}
	if s.KeyQuota > 0 && s.Records >= s.KeyQuota {
		v.report("bad", "The key quota is reached", "New keys are refused. See 'tenure help prune'.")
	}
	v.summarizeFleets()
	if v.Seats != nil && v.Seats.Problem != "" {
		v.report("warn", "The voters need attention", "Seats: "+v.Seats.Problem+".")
	}
	if s.Role == RoleSpare {
		v.report("", "This replica is a spare", "It has no copy of the keys. The status page of a voter shows them.")
		return
	}
	voters, reachable, unprobed := 0, 0, 0
	for _, m := range s.Members {
		if m.Voter {
			voters++
			if m.Reachable {
				reachable++
			} else if m.Unprobed {
				unprobed++
			}
		}
	}
	spare := max(reachable-(voters/2+1), 0)
	quorum := fmt.Sprintf("Leader: %s. Reachable voters: %d of %d. Node failures tolerated: %d.", s.Leader, reachable, voters, spare)
	switch {
	case reachable+unprobed < voters:
		v.report("warn", "The cluster is degraded", quorum+" Restart or replace the unreachable nodes.")
	case unprobed > 0:
		v.report("", "Checking the other nodes", "Leader: "+s.Leader+".")
	case spare == 0:
		v.report("warn", "The cluster has no redundancy", quorum+" Three voters tolerate one failure.")
	case v.Detail != nil && v.Headline == "":
		v.report("", "Fleet "+tenure.Quote(v.Fleet)+" is healthy", quorum)
	default:
		v.report("", "The cluster is healthy", quorum)
	}
}
