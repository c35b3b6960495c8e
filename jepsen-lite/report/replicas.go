package report

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"example.com/tenure/jepsen-lite/check"
	"example.com/tenure/jepsen-lite/history"
)

const (
	trackHeight  = 15
	mostTracks   = 8 // keys in each replica's row
	mostReplicas = 16
	unknownOwner = "not reported"
)

// replicaLanes draws a user's service with one row per replica. A row has a track for the
// replica's faults, one for each key, and one for the requests that prove violations.
// It returns the height of the rows.
func (tl *timeline) replicaLanes(h *history.History, violations []check.Explanation, requests []request) int {
	reigns, owners := check.ReignsOf(h), knownOwners(h)
	if len(reigns) == 0 {
		reigns = servingPeriods(h)
	}
	ownerOf := func(r *check.Reign) string { return cmp.Or(r.Owner, owners[keyEpoch{r.Key, r.Epoch}], unknownOwner) }
	first := make(map[keyEpoch]time.Duration) // a request can wait long for its tenure to begin
	for i := range h.Ops {
		if op := &h.Ops[i]; op.Outcome == history.OK {
			id := keyEpoch{op.Invoke.Key, op.Complete.Epoch}
			first[id] = min(cmp.Or(first[id], op.Return), op.Return)
		}
	}
	keys := tl.trackKeys(reigns, violations)
	names := make(map[string]bool)
	for i := range h.Ops {
		names[h.Ops[i].Invoke.Node] = true
	}
	for _, key := range keys {
		for _, r := range reigns[key] {
			names[ownerOf(r)] = true
		}
	}
	rows := slices.SortedFunc(maps.Keys(names), func(a, b string) int {
		return cmp.Or(cmp.Compare(rank(a != unknownOwner), rank(b != unknownOwner)), cmp.Compare(a, b))
	})
	if len(rows) > mostReplicas {
		tl.Cut = append(tl.Cut, fmt.Sprintf("%d of %d replicas are not drawn", len(rows)-mostReplicas, len(rows)))
		rows = rows[:mostReplicas]
	}
	height := (len(keys)+1+min(1, len(requests)))*trackHeight + 6
	for i, name := range rows {
		l := lane{Y: tl.Top + i*height, Key: name}
		for _, s := range h.Faults {
			if slices.Contains(s.Event.Targets, name) && len(l.Bars) < mostFaults {
				l.Bars = append(l.Bars, bar{
					X: tl.x(s.From), W: tl.w(s.From, s.To), Y: float64(l.Y + 3), Colour: faultColours[s.Event.F], Full: strings.TrimSuffix(s.Event.F, "-holder"), Title: describe(&s),
				})
			}
		}
		for track, key := range keys {
			for _, r := range reigns[key] {
				if ownerOf(r) == name && len(l.Bars) < mostBars/len(rows) {
					from := max(r.From, first[keyEpoch{key, r.Epoch}])
					label, served := key, key
					if r.Epoch != 0 {
						label += " @" + lastDigits(r.Epoch)
						served += fmt.Sprint(" at epoch ", r.Epoch)
					}
					l.Bars = append(l.Bars, bar{
						X: tl.x(from), W: tl.w(from, r.To), Y: float64(l.Y + 3 + (track+1)*trackHeight), Colour: keyColours[track],
						Full:  label,
						Title: fmt.Sprintf("%s served %s from %v to %v: %d responses", name, served, from, r.To, r.Answers),
					})
				}
			}
		}
		if len(l.Bars) >= mostBars/len(rows) {
			tl.Cut = append(tl.Cut, "some tenures of "+name+" are not drawn")
		}
		for _, r := range requests {
			if r.Invoke.Node == name {
				l.Bars = append(l.Bars, bar{
					X: tl.x(r.Call), W: tl.w(r.Call, r.Answered()), Y: float64(l.Y + 3 + (len(keys)+1)*trackHeight), Colour: r.colour(), Full: r.label, Title: r.String(),
				})
			}
		}
		tl.Lanes = append(tl.Lanes, l)
	}
	return len(rows) * height
}

// shade marks the whole length of each overlap in the rows of its two replicas. The rows have this total height.
func (tl *timeline) shade(overlaps []overlap, height int) {
	for _, o := range overlaps[:min(len(overlaps), mostFaults)] {
		title := fmt.Sprintf("%s overlap on %s from %s to %s", strings.Join(o.workers, " and "), o.Key, seconds(o.From), seconds(o.To))
		for _, l := range tl.Lanes {
			if slices.Contains(o.workers, l.Key) {
				tl.Overlaps = append(tl.Overlaps, mark{X: tl.x(o.From), W: tl.w(o.From, o.To), Y: l.Y, H: height / len(tl.Lanes), Title: title})
			}
		}
	}
	if len(overlaps) > mostFaults {
		tl.Cut = append(tl.Cut, fmt.Sprintf("only the %d longest overlaps are shaded", mostFaults))
	}
}

// servingPeriods stands in for the tenures of a service without epochs. A period ends when its
// replica has not served the key for half of the TTL. If the service forwards requests, a response
// does not show the owner, and the period has none.
func servingPeriods(h *history.History) map[string][]*check.Reign {
	periods := make(map[string][]*check.Reign)
	forwards := !h.Terms.Tell(history.TellsWork) && forwards(h)
	gap := h.Terms.TTL / 2
	if h.Terms.Done { // each job has its own period, from its start to its end
		gap = history.ShortestOverlap / 4
	}
	for key, ops := range h.ByKey() {
		slices.SortFunc(ops, func(a, b *history.Op) int { return cmp.Compare(a.Answered(), b.Answered()) })
		current := make(map[string]*check.Reign) // by replica
		for _, op := range ops {
			if op.Outcome != history.OK {
				continue
			}
			name := cmp.Or(op.Complete.Owner, op.Invoke.Node)
			if forwards {
				name = op.Complete.Owner
			}
			if current[name] == nil || op.Invoke.F != history.Done && op.Return-current[name].To > gap {
				current[name] = &check.Reign{Key: key, Owner: name, From: op.Return}
				periods[key] = append(periods[key], current[name])
			}
			current[name].To = op.Return
			current[name].Answers++
		}
	}
	return periods
}

// forwards reports whether two replicas served one key before the first fault.
func forwards(h *history.History) bool {
	servedBy := make(map[string]string)
	for _, op := range h.Ops {
		if op.Outcome != history.OK || len(h.Faults) > 0 && op.Return > h.Faults[0].From {
			continue
		}
		if other := servedBy[op.Invoke.Key]; other != "" && other != op.Invoke.Node {
			return true
		}
		servedBy[op.Invoke.Key] = op.Invoke.Node
	}
	return false
}

var (
	faultColours = map[string]string{"rollout": "#9fd0a8", "pause-holder": "#f0b46a", "kill-holder": "#b9bec5"}
	keyColours   = [mostTracks]string{"#a6cee3", "#b2df8a", "#cab2d6", "#f3e98b", "#8dd3c7", "#d9c3a5", "#bcc6f2", "#f7cde4"}
)

// trackKeys returns the keys to draw: those with violations, or else all, as far as they fit.
func (tl *timeline) trackKeys(reigns map[string][]*check.Reign, violations []check.Explanation) []string {
	var keys []string
	for _, v := range violations {
		if reigns[v.Key] != nil && !slices.Contains(keys, v.Key) {
			keys = append(keys, v.Key)
		}
	}
	if len(keys) == 0 {
		keys = slices.Collect(maps.Keys(reigns))
	}
	slices.Sort(keys)
	keys = keys[:min(len(keys), mostTracks)]
	if len(keys) < len(reigns) {
		tl.Cut = append(tl.Cut, fmt.Sprintf("%d of %d keys are not drawn", len(reigns)-len(keys), len(reigns)))
	}
	return keys
}

// lastDigits shortens an epoch to the digits that differ within a run.
func lastDigits(epoch uint64) string {
	if epoch < 1000 {
		return fmt.Sprint(epoch)
	}
	return fmt.Sprintf("…%03d", epoch%1000)
}
