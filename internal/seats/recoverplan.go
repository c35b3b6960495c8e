package seats

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/outcome"
	"example.com/tenure/internal/seats/view"
)

// UnknownCluster is what an operator states if the ID of the lost cluster is not known.
const UnknownCluster = "unknown"

// A mandate holds what a completed challenge allows an automatic recovery to do. In an operator's recovery,
// only self and recorded are set.
type mandate struct {
	challenged record // All rounds of this record's challenge have passed.
	overdue    bool   // No other replica has recovered the cluster in time, so one of them may be faulty.
	self       string // the incarnation of this replica's node
	recorded   string // The store's record names this cluster.
}

func (m mandate) automatic() bool { return !m.challenged.absent() }

// A deferral is a refusal that leaves the next step to another replica, until the recovery is overdue.
type deferral struct{ error }

func (d deferral) Unwrap() error { return d.error }

// A recoveryPlan says which cluster a recovery replaces, and from which data.
type recoveryPlan struct {
	old httpapi.Lineage
	// members are the replicas whose nodes belong to the old cluster, with the newest log first.
	members []httpapi.Status
	source  httpapi.Status // the member whose records the recovery keeps, if it has any
	// gatesClosed says that the challenge has outlasted the permits of all replicas of the old cluster.
	gatesClosed bool
	clocks      clocks
}

// survivor returns the member whose records the recovery keeps.
func (p recoveryPlan) survivor() (httpapi.Status, bool) {
	if p.source.LastIndex == 0 {
		return httpapi.Status{}, false
	}
	return p.source, true
}

// wait returns for how long the new cluster grants nothing.
func (p recoveryPlan) wait() time.Duration {
	if p.gatesClosed {
		return 0
	}
	return largestTTL(p.old)
}

func checkRequest(req httpapi.RecoverRequest) error {
	least, most := tenure.MinTTL.Milliseconds(), tenure.MaxTTL.Milliseconds()
	switch {
	case !req.OldClusterIsGone:
		return &tenure.InvalidError{Field: "old_cluster_is_gone", Value: "false", Bound: "true, to confirm that the lost voters never run again"}
	case !regexp.MustCompile("^([0-9a-f]{32}|" + UnknownCluster + ")?$").MatchString(req.OldCluster):
		return &tenure.InvalidError{Field: "old_cluster", Value: fmt.Sprintf("%.100q", req.OldCluster), Bound: "a cluster ID of 32 hexadecimal digits, or " + UnknownCluster}
	case req.LargestTTLMillis != 0 && (req.LargestTTLMillis < least || req.LargestTTLMillis > most):
		return &tenure.InvalidError{Field: "largest_ttl_ms", Value: strconv.FormatInt(req.LargestTTLMillis, 10), Bound: fmt.Sprintf("from %d to %d", least, most)}
	case req.EpochAbove > tenure.MaxEpoch/2:
		return &tenure.InvalidError{Field: "epoch_above", Value: strconv.FormatUint(req.EpochAbove, 10), Bound: fmt.Sprintf("at most %d", uint64(tenure.MaxEpoch/2))}
	}
	return nil
}

// planRecovery decides from a survey that includes this replica. It is a pure function.
func planRecovery(req httpapi.RecoverRequest, found survey, m mandate) (p recoveryPlan, err error) {
	if m.automatic() {
		found.replicas = slices.Concat(found.replicas, found.late)
	}
	if err := m.checkLeaders(req.OldCluster, found.replicas); err != nil {
		return p, err
	}
	// Ignore clusters with another store, because their TTLs say nothing about the lost cluster's.
	if m.automatic() {
		all := found.replicas
		found.replicas = slices.DeleteFunc(slices.Clone(all), func(s httpapi.Status) bool { return m.isStranger(s, req.OldCluster, all) })
	}
	p.old, err = lostCluster(req.OldCluster, found.replicas)
	if err != nil {
		return p, err
	}
	view.Raise(&p.old, httpapi.Lineage{LargestTTLMillis: req.LargestTTLMillis, HighestEpoch: req.EpochAbove})
	p.clocks = found.clocks
	var voters []string
	for _, s := range found.replicas {
		view.Raise(&p.old, s.Seats.Lineage)
		view.Raise(&p.old, view.LineageOfNode(s))
		voters = append(voters, s.Seats.Voters...)
		for _, member := range s.Members {
			voters = append(voters, member.Addr)
		}
		if s.ClusterID == p.old.ClusterID {
			p.members = append(p.members, s)
		}
	}
	slices.SortFunc(p.members, func(a, b httpapi.Status) int {
		return cmp.Or(cmp.Compare(b.LastTerm, a.LastTerm), cmp.Compare(b.LastIndex, a.LastIndex), cmp.Compare(a.Incarnation, b.Incarnation))
	})
	p.members = slices.CompactFunc(p.members, func(a, b httpapi.Status) bool { return a.Incarnation == b.Incarnation }) // two addresses may lead to one replica
	p.gatesClosed = m.challenged.Permits && found.usesPermits() && p.old.LargestTTLMillis == m.challenged.LargestTTLMillis
	if len(p.members) > 0 {
		p.source = p.members[0]
	}

	for _, s := range found.fixed {
		if s.ClusterID == p.old.ClusterID || p.old.ClusterID == UnknownCluster {
			return p, refuse("node %s at %s has fixed peers: restart it with seeds, or stop it permanently", s.ID, s.Addr)
		}
	}
	for addr, err := range found.unidentified {
		if !p.gatesClosed && (len(voters) == 0 || slices.Contains(voters, addr)) {
			return p, refuse("%s accepts connections but gives no status, so it may be a frozen voter: stop it permanently, or let its proxy give up within %v (%s)", addr, proxyTimeout, outcome.Reason(err))
		}
	}
	if newest, survived := p.survivor(); survived && p.hasMajority(newest.Members, false) {
		err := refuse("a majority of the voters runs, and can elect a leader without a recovery: if none has just finished, check their logs, disks and network")
		switch {
		case !p.gatesClosed || p.hasMajority(newest.Members, true):
			return p, err
		case !m.overdue:
			return p, deferral{err}
		}
	}
	if m.overdue {
		p.source = p.member(m.self)
	}
	if _, survived := p.survivor(); !survived && p.old.LargestTTLMillis == 0 {
		return p, refuse("no replica knows the old cluster's largest TTL: pass --largest-ttl, which is %v unless it was changed", DefaultLargestTTL)
	}
	return p, nil
}

// lostCluster returns the newest cluster that the replicas know, or the one that the operator states.
func lostCluster(stated string, replicas []httpapi.Status) (httpapi.Lineage, error) {
	newest := newestClusters(replicas)
	ids := slices.Sorted(maps.Keys(newest))
	switch {
	case slices.Contains(ids, stated):
		return newest[stated].Seats.Lineage, nil
	case len(ids) == 1 && (stated == "" || stated == UnknownCluster):
		return newest[ids[0]].Seats.Lineage, nil
	case len(ids) > 0:
		return httpapi.Lineage{}, refuse("--old-cluster must be the cluster that the replicas know: %s", strings.Join(ids, " or "))
	case stated == "":
		return httpapi.Lineage{}, refuse("no replica knows the old cluster: pass --old-cluster with its ID from a log or the metric tenure_info, or with %q, "+
			"and --largest-ttl with its largest TTL, which is %v unless it was changed", UnknownCluster, DefaultLargestTTL)
	}
	return httpapi.Lineage{ClusterID: stated}, nil
}

// member returns the running member with an incarnation, or the zero value.
func (p recoveryPlan) member(incarnation string) httpapi.Status {
	i := slices.IndexFunc(p.members, func(s httpapi.Status) bool { return s.Incarnation == incarnation })
	if i < 0 {
		return httpapi.Status{}
	}
	return p.members[i]
}

// hasMajority reports whether a majority of the voters in members is running. If oneIsSick is set, it assumes
// that one of the running voters is faulty, and does not count that voter.
func (p recoveryPlan) hasMajority(members []httpapi.Member, oneIsSick bool) bool {
	var voters, running int
	for _, m := range members {
		if !m.Voter {
			continue
		}
		voters++
		if p.member(m.Incarnation).ClusterID != "" {
			running++
		}
	}
	if oneIsSick {
		running--
	}
	return running > voters/2
}
