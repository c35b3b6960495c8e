package state

import (
	"fmt"
	"os"
	"reflect"
	"slices"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/placement"
)

func TestMain(m *testing.M) {
	code := m.Run()
	if !reflect.ValueOf(calm).IsZero() {
		fmt.Fprintf(os.Stderr, "what all tenants at rest have in common was written to: %+v\n", calm)
		code = 1
	}
	os.Exit(code)
}

// Goal: who passes requests on hears that their target has gone, also where the
// watch had fallen behind when it went.
func TestGoneUnseen(t *testing.T) {
	now := time.Now()
	member := tenure.Record{Key: Keys("f").Member("r1/a", Member{Replica: "r1"}, nil), Owner: "r1/a", Epoch: 1, Held: true}
	served := tenure.Record{Key: Keys("f").Tenant("t"), Owner: "r1/a", Epoch: 1, Held: true}
	for _, listed := range [][]tenure.Record{{}, {served}, {served, member}} {
		before, after := NewTable("f"), NewTable("f")
		before.Put(member, now)
		gone := before.Peer("r1/a").gone
		for _, r := range listed {
			after.Put(r, now)
		}
		after.follow(before)
		if runs := after.Peer("r1/a").Runs(); (gone.Err() == nil) != runs {
			t.Errorf("with %d records it runs: %t, and is gone: %v", len(listed), runs, gone.Err())
		}
	}
}

// Goal: where two replicas see a fleet differently, and each leaves a dead one's tenant to
// the other, it is taken soon after it can be had.
func TestLeftToEachOther(t *testing.T) {
	now, tables := time.Now(), make(map[string]*Table)
	owners := []string{"r1/a", "r2/b", "r3/c"}
	dead := tenure.Record{Key: Keys("f").Member(owners[0], Member{Replica: "r1"}, nil), Owner: owners[0], Epoch: 1, Held: true}
	for _, me := range owners[1:] {
		tables[me] = NewTable("f")
		for _, owner := range owners {
			tables[me].Put(tenure.Record{Key: Keys("f").Member(owner, Member{}, nil), Owner: owner, Epoch: 1, Held: true}, now)
			for i := range 3 { // they have others, but I have more
				if owner != owners[0] && (owner == me || i == 0) {
					tables[me].Put(tenure.Record{Key: Keys("f").Tenant(owner + string(rune('0'+i))), Owner: owner, Epoch: 1, Held: true}, now)
				}
			}
		}
		tables[me].Put(tenure.Record{Key: Keys("f").Tenant("t"), Owner: owners[0], Epoch: 1, Held: true}, now)
	}
	taken := func(kind tenure.EventKind) (by []string) {
		for _, me := range owners[1:] {
			if kind != 0 {
				tables[me].NoteExpiry(tenure.Event{Kind: kind, Record: dead}, now)
			}
			for range tables[me].OrphansFor(me, now) {
				by = append(by, me)
			}
		}
		return by
	}
	if by := taken(tenure.EventOverdue); len(by) > 0 {
		t.Fatalf("taken by %v", by)
	}
	for _, me := range owners[1:] { // now they know the same
		for _, owner := range owners[1:] {
			for i := range 3 {
				tables[me].Put(tenure.Record{Key: Keys("f").Tenant(owner + string(rune('0'+i))), Owner: owner, Epoch: 1, Held: true}, now)
			}
		}
	}
	now = now.Add(3 * time.Second)
	if by := taken(tenure.EventExpired); len(by) != 1 {
		t.Errorf("%v after it has expired it is taken by %v", 3*time.Second, by)
	}
}

// Goal: a replica that says something new of itself while the cluster is away holds two keys
// for a while. It runs as long as it renews one of them.
func TestTwoMemberKeys(t *testing.T) {
	now, f := time.Now(), NewTable("f")
	var said []tenure.Record
	for _, leaving := range []bool{false, true} {
		said = append(said, tenure.Record{Key: f.Member("r1/a", Member{Leaving: leaving}, nil), Owner: "r1/a", Epoch: 1, Held: true})
		f.Put(said[len(said)-1], now)
	}
	for i, step := range []struct {
		key  int
		kind tenure.EventKind
		runs bool
	}{
		{0, tenure.EventOverdue, true}, {0, tenure.EventExpired, true}, {1, tenure.EventOverdue, false},
		{1, tenure.EventRenewed, true}, {1, tenure.EventExpired, false}, {0, tenure.EventRenewed, true},
	} {
		f.NoteExpiry(tenure.Event{Kind: step.kind, Record: said[step.key]}, now)
		if p := f.Peer("r1/a"); p.Runs() != step.runs || p.expired && step.runs {
			t.Errorf("step %d: it runs: %t, expired: %t", i, p.Runs(), p.expired)
		}
	}
}

// Goal: a replica that was taken for dead, and is there when the keys are listed anew, is
// one to which requests are passed on again.
func TestBackUnseen(t *testing.T) {
	now, before, after := time.Now(), NewTable("f"), NewTable("f")
	member := tenure.Record{Key: before.Member("r1/a", Member{}, nil), Owner: "r1/a", Epoch: 1, Held: true}
	before.Put(member, now)
	before.NoteExpiry(tenure.Event{Kind: tenure.EventExpired, Record: member}, now)
	after.Put(member, now.Add(time.Second))
	after.follow(before)
	if p := after.Peer("r1/a"); !p.Runs() || p.gone.Err() != nil || !p.since.Equal(now) {
		t.Errorf("it runs: %t, gone: %v, seen first %v later", p.Runs(), p.gone.Err(), p.since.Sub(now))
	}
}

// Goal: a plan is known whether it is listed, before its tenant, or heard of, and is over
// when the tenant has another owner.
func TestPlans(t *testing.T) {
	now := time.Now()
	k, table := Keys("f"), NewTable("f")
	for _, owner := range []string{"r1/a", "r2/b"} {
		table.Put(tenure.Record{Key: k.Member(owner, Member{}, nil), Owner: owner, Epoch: 1, Held: true}, now)
	}
	plan := tenure.Record{Key: k.Plan("r2/b", "a/b", string(placement.Leaving)), Owner: "r1/a", Epoch: 1, Held: true}
	served := tenure.Record{Key: k.Tenant("a/b"), Owner: "r1/a", Epoch: 1, Held: true}
	stands := func(when string, want bool) {
		to, why := table.Tenant("a/b").Proposed()
		if to != nil != want || want && (to.Owner != "r2/b" || why != placement.Leaving) {
			t.Errorf("%s: to %v, %s", when, to, why)
		}
	}
	table.Put(plan, now)
	n := table.Put(served, now)
	stands("listed", true)
	served.Epoch, served.Owner = 2, "r2/b"
	table.Put(served, now)
	stands("moved", false)
	table.Put(plan, now)
	stands("heard of", true)
	plan.Held = false
	table.Put(plan, now)
	stands("released", false)
	if n != table.Tenant("a/b") || len(n.plans) > 0 {
		t.Errorf("plans are left: %+v", n.plans)
	}
}

// Goal: a table finds each of its tenants again, however many there are, and has each once.
func TestRegister(t *testing.T) {
	var r register
	if r.get("t0") != nil {
		t.Error("an empty register has a tenant")
	}
	var want []*Tenant
	for i := range 10_000 {
		want = append(want, r.add(fmt.Sprintf("t%d", i)))
	}
	for i, n := range want {
		if name := fmt.Sprintf("t%d", i); n.Name != name || r.get(name) != n || r.add(name) != n {
			t.Fatalf("%s is %q first, and %p, %p and %p", name, n.Name, n, r.get(name), r.add(name))
		}
	}
	if got := slices.Collect(r.all()); !slices.Equal(got, want) {
		t.Errorf("it has %d tenants, and not the %d that were added", len(got), len(want))
	}
	if r.get("t10000") != nil {
		t.Error("it has a tenant that was never added")
	}
}

// Goal: a tenant that was lost once and served again is lost anew when it goes to a replica that
// can't open it; but not each time that another one tries.
func TestLostAnew(t *testing.T) {
	f, start := NewTable("f"), time.Now()
	after := func(d time.Duration, r tenure.Record) { f.Put(r, start.Add(d)) }
	serve := func(d time.Duration, epoch uint64, owner string) {
		after(d, tenure.Record{Key: f.Keys.Tenant("t"), Owner: owner, Epoch: epoch, Held: true})
	}
	fail := func(d time.Duration, owner string) {
		after(d, tenure.Record{Key: f.Bar(owner, "t"), Owner: owner, Epoch: 1, Held: true})
	}
	for _, owner := range []string{"r2/b", "r3/c", "r4/d"} {
		after(0, tenure.Record{Key: f.Member(owner, Member{}, nil), Owner: owner, Epoch: 1, Held: true})
	}
	serve(0, 1, "r1/a") // which has gone
	serve(time.Second, 2, "r2/b")
	again := NewTable("f") // when that has gone, too
	again.List(tenure.View{Record: tenure.Record{Key: f.Keys.Tenant("t"), Owner: "r2/b", Epoch: 2, Held: true}, Expired: true, FreeFor: time.Minute}, start)
	again.follow(f)
	if lost := time.Since(again.Tenant("t").Lost); lost < time.Minute {
		t.Errorf("listed anew it is lost since %v, want 1m", lost)
	}
	serve(time.Hour, 3, "r3/c")
	fail(time.Hour+time.Second, "r3/c")
	serve(time.Hour+time.Minute, 4, "r4/d")
	fail(time.Hour+2*time.Minute, "r4/d")
	if lost := f.Tenant("t").Lost.Sub(start); lost != time.Hour {
		t.Errorf("it is lost since %v after the start, want 1h", lost)
	}
}
