package state

import (
	"slices"
	"strings"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/keys"
)

// A crash in a handler or a background goroutine can come from any open tenant.
// In a crash loop, each tenant is therefore on probation for a while after its
// Open. Surviving it clears the tenant, so the suspects get fewer with each crash.

func (t *Table) putProbation(rest string, r tenure.Record) *Tenant {
	return t.putEvidence(t.probations, keys.Probation, rest, r)
}

// crashLoop reports whether two replicas have recently died during or soon after an Open.
// It is false while a replica of protocol 1 runs, because failover cannot avoid a
// faulty replica then.
func (t *Table) crashLoop() bool {
	first := ""
	for _, owners := range []ownerByKey{t.openings, t.opened} {
		for _, owner := range owners {
			if t.peers[owner].Runs() || owner == first {
				continue
			}
			if first != "" {
				return !slices.ContainsFunc(t.Running(), (*Peer).Legacy)
			}
			first = owner
		}
	}
	return false
}

// failedProbations returns the consecutive probations of a tenant in which a replica
// died. It leaves out crashes that a repeated trial explains.
func (t *Table) failedProbations(name string) (s Suspicion, alone bool) {
	var last trial
	for _, p := range t.probations[name] {
		if t.peers[p.owner].Runs() {
			continue
		}
		s.Keys = append(s.Keys, p.Tenure)
		if p.began.After(last.began) && t.suspects(cohort{keys.Trial, p.owner, QuarantineAfter}) == 0 {
			last = p
		}
	}
	s.Crashes = last.number
	if len(s.Keys) == 1 { // a replica that only seemed dead has cleared the earlier ones
		s.Crashes = min(s.Crashes, 1)
	}
	return s, t.suspects(last.cohort) == 1
}

// diedWith reports whether an earlier incarnation of a replica died during a trial
// or probation of the tenant. Other replicas are preferred then, so that a faulty
// replica cannot get a tenant quarantined.
func (t *Table) diedWith(p *Peer, tenant string) bool {
	died := func(e trial) bool {
		replica, _, _ := strings.Cut(e.owner, "/")
		return replica == p.Replica && e.owner != p.Owner
	}
	return slices.ContainsFunc(t.probations[tenant], died) || slices.ContainsFunc(t.trials[tenant], died)
}

// avoided returns the barred replicas of an orphan, plus those that died with it and optionally
// the failing ones, if that leaves one of the targets.
func (t *Table) avoided(n *Tenant, targets []*Peer, failing bool) []*Peer {
	if len(t.probations[n.Name])+len(t.trials[n.Name]) == 0 && !failing {
		return n.Barred
	}
	avoid := slices.DeleteFunc(slices.Clone(targets), func(p *Peer) bool {
		return !t.diedWith(p, n.Name) && !slices.Contains(n.Barred, p) && !(failing && p.Fails())
	})
	if len(avoid) == len(targets) {
		return n.Barred
	}
	return avoid
}
