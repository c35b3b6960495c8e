package plan

import (
	"cmp"
	"slices"
	"time"
)

// How long a dead holder's key may be held beyond its TTL while nodes are only
// restarted in turn, and how long each is up before the next goes: time to elect
// a leader, and for that one to ask the others for how long they have seen each grant.
const (
	mostOverdue     = 1500 * time.Millisecond
	leadersOverdue  = 3 * time.Second // where it is the leader that is restarted
	upBetween       = Duration(2 * time.Second)
	slowestElection = Duration(500 * time.Millisecond) // the longest election timeout with which that is so
)

// overdue returns how long after its TTL a dead holder's key may be held; 0 if
// faults can hold it up for longer.
func (p *Plan) overdue() time.Duration {
	if p.Arena == Fleet || p.Election > slowestElection || p.Conditions.Any() {
		return 0
	}
	most := mostOverdue
	var next Duration // when another node may be restarted
	for i := range p.Faults {
		f := &p.Faults[i]
		k, _ := kindOf(f.Kind)
		if !k.links && !k.nodes && !p.downs(k, f) {
			continue // it strikes replicas only
		}
		if f.Kind != Kill || len(f.Targets) != 1 || f.At < next {
			return 0
		}
		if f.Targets[0] == Leader {
			most = leadersOverdue
		}
		next = f.At + f.For + upBetween
	}
	return most
}

// restartsEvery is how many seeds there are to each whose plan has nothing but
// restarts, unless kinds or workloads are given.
const restartsEvery = 10

// onlyRestarts draws restarts of all nodes in turn, or always of the leader, until
// the end, and holders that die meanwhile. Their keys have to be free soon.
func (d *drawing) onlyRestarts() {
	p := d.plan
	p.Kinds = []string{Kill, KillHolder}
	nodes := d.nodes()
	if d.one(3) {
		nodes = []string{Leader}
	}
	for i, at := 0, Duration(time.Second); ; i++ {
		f := Fault{Kind: Kill, At: at, For: Duration(d.between(100*time.Millisecond, time.Second)), Targets: []string{nodes[i%len(nodes)]}}
		if f.Ends() > time.Duration(p.Safety) {
			break
		}
		p.Faults = append(p.Faults, f)
		at = f.At + f.For + upBetween + Duration(d.between(time.Millisecond, 2*time.Second))
	}
	k, _ := kindOf(KillHolder)
	d.busy = make(map[string]time.Duration)
	for at := d.between(time.Second, time.Duration(p.TTL)); ; at += d.between(time.Second, time.Duration(p.TTL)) {
		f := Fault{Kind: k.name, At: Duration(at), For: Duration(d.between(k.shortest, time.Duration(p.TTL)))}
		if f.Ends() > time.Duration(p.Safety) {
			break
		}
		d.replica(&f)
		if !p.downs(k, &f) { // those with a node die with it
			d.try(k, f)
		}
	}
	slices.SortStableFunc(p.Faults, func(a, b Fault) int { return cmp.Compare(a.At, b.At) })
}

// inTurn draws restarts of all nodes, one after the other, for a few rounds: what
// only one node remembers would be lost at each.
func (d *drawing) inTurn(k kind, at time.Duration) {
	nodes := d.nodes()
	step := d.between(500*time.Millisecond, 3*time.Second)
	for i := range d.of(1, 4) * len(nodes) {
		f := Fault{Kind: k.name, At: Duration(at), For: Duration(d.between(k.shortest, step)), Targets: []string{nodes[i%len(nodes)]}}
		if f.Ends() > time.Duration(d.plan.Safety) {
			return
		}
		d.try(k, f)
		at += step
	}
}
