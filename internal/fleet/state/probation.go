package state

import (
	"slices"
	"strings"

	"example.com/tenure"
)

// A crash in a handler or a background goroutine can come from any open tenant.
// In a crash loop, each tenant is therefore on probation for a while after its
// Open. Surviving it clears the tenant, so the suspects get fewer with each crash.

// A cohort is the probations of one replica that have the same number.
type cohort struct {
	owner  string
	number int
}

func (t *Table) putProbation(rest string, r tenure.Record) *Tenant {
	name, p, ok := parseTrial(rest, r)
	if !ok {
		return nil
	}
	c, before := cohort{p.owner, p.number}, len(t.probations[name])
	t.probations.put(name, p, r.Held)
	if t.cohorts[c] += len(t.probations[name]) - before; t.cohorts[c] == 0 {
		delete(t.cohorts, c)
	}
	return t.Tenant(name)
}

// CrashLoop reports whether two replicas have recently died during or soon after an Open.
// It is false while a replica of protocol 1 runs, because failover cannot avoid a
// faulty replica then.
func (t *Table) CrashLoop() bool {
	first := ""
	for _, keys := range []ownerByKey{t.openings, t.opened} {
		for _, owner := range keys {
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

// FailedProbations returns the consecutive probations of a tenant in which a replica
// died. alone means that no other tenant of the last such replica has as many.
func (t *Table) FailedProbations(name string) (s Suspicion, alone bool) {
	var last string
	for _, p := range t.probations[name] {
		if t.peers[p.owner].Runs() {
			continue
		}
		if s.Keys = append(s.Keys, p.Tenure); p.number > s.Crashes {
			s.Crashes, last = p.number, p.owner
		}
	}
	suspects := 0
	for c, size := range t.cohorts {
		if c.owner == last && c.number >= s.Crashes {
			suspects += size
		}
	}
	return s, suspects == 1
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

// avoided returns the barred replicas of an orphan, plus those that died with it
// if that leaves one of the targets.
func (t *Table) avoided(n *Tenant, targets []*Peer) []*Peer {
	if len(t.probations[n.Name])+len(t.trials[n.Name]) == 0 {
		return n.Barred
	}
	avoid := slices.DeleteFunc(slices.Clone(targets), func(p *Peer) bool {
		return !t.diedWith(p, n.Name) && !slices.Contains(n.Barred, p)
	})
	if len(avoid) == len(targets) {
		return n.Barred
	}
	return avoid
}
