package fsm

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"example.com/tenure"
)

// A driver sends one command at a time to a state.
type driver struct {
	*State
	t        failer
	requests int
}

func (d *driver) bootstrap(version uint8, base uint64) {
	d.State = New()
	d.configure(Settings{ClusterID: "c", LargestTTL: time.Hour, Version: version, EpochBase: base})
}

func (d *driver) do(c Command) Result {
	return mustApply(d.t, d.State, d.Index()+1, []Command{c})[0]
}

func (d *driver) configure(s Settings) Code { return d.do(Command{Kind: Cluster, Settings: s}).Code }

func (d *driver) evidence(key string) Evidence {
	l := d.Lookup(key)
	return Evidence{Epoch: l.Record.Epoch, GrantIndex: l.GrantIndex}
}

// take acquires the key of c, by takeover if it is held.
func (d *driver) take(c Command) Record {
	d.requests++
	c.Kind, c.Owner, c.RequestID, c.TTL, c.Evidence = Acquire, "o", fmt.Sprint(d.requests), time.Second, d.evidence(c.Key)
	r := d.do(c)
	if r.Code != Granted {
		d.t.Fatalf("%+v: %+v", c, r)
	}
	return r.Record
}

// send releases or forgets the key's current tenure.
func (d *driver) send(kind Kind, key string) Result {
	return d.do(Command{Kind: kind, Key: key, Owner: "o", Epoch: d.Lookup(key).Record.Epoch})
}

func (d *driver) pruneKey(key string, noData bool) Code {
	return d.do(Command{Kind: Release, Key: key, Prune: true, NoData: noData, Evidence: d.evidence(key)}).Code
}

func (d *driver) load(snapshot []byte) {
	var err error
	if d.State, err = Restore(bytes.NewReader(snapshot)); err != nil {
		d.t.Fatalf("restore: %v", err)
	}
}

func (d *driver) restoreBackup(backup []byte, base uint64) {
	d.load(backup)
	var err error
	if d.State, err = d.Ended(base, fmt.Sprint("c", base), 0); err != nil {
		d.t.Fatalf("restore: %v", err)
	}
	d.configure(Settings{ClearMarker: base})
}

// TestOnlyOwnForgetKillsData checks what a data store observes: a key's forgotten
// epoch is that of its own last forget that the cluster can know of, and its epochs
// rise. Keys that were only locked leave no record.
func TestOnlyOwnForgetKillsData(t *testing.T) {
	keys := []string{"ann", "bob", "eve"}
	rapid.Check(t, func(t *rapid.T) {
		d := &driver{t: t}
		d.bootstrap(newestVersion, 0)
		forgotten, epochs, recorded := map[string]uint64{}, map[string]uint64{}, map[string]bool{}
		backup, backupForgotten := snapshotBytes(t, d.State), maps.Clone(forgotten)
		base := uint64(0)
		key := func(t *rapid.T) string { return rapid.SampledFrom(keys).Draw(t, "key") }
		check := func(r Record) {
			if r.ForgottenAtEpoch != forgotten[r.Key] {
				t.Fatalf("%+v: want forgotten epoch %d", r, forgotten[r.Key])
			}
		}
		take := func(c Command) {
			r := d.take(c)
			check(r)
			if r.Epoch <= epochs[c.Key] {
				t.Fatalf("%+v after epoch %d", r, epochs[c.Key])
			}
			epochs[c.Key] = r.Epoch
		}
		t.Repeat(map[string]func(*rapid.T){
			"acquire":    func(t *rapid.T) { k := key(t); take(Command{Key: k}); recorded[k] = true },
			"lock":       func(t *rapid.T) { take(Command{Key: key(t), OneOff: true}) },
			"unrecorded": func(t *rapid.T) { take(Command{Key: key(t), Unrecorded: true}) },
			"release":    func(t *rapid.T) { check(d.send(Release, key(t)).Record) },
			"forget": func(t *rapid.T) {
				if k := key(t); d.send(Forget, k).Code == Forgotten {
					forgotten[k], recorded[k] = epochs[k], true
				}
			},
			"acquire, forget and release": func(t *rapid.T) {
				k := key(t)
				take(Command{Key: k})
				d.send(Forget, k)
				forgotten[k], recorded[k] = epochs[k], true
				check(d.send(Release, k).Record)
			},
			"acquire one-off and release": func(t *rapid.T) {
				k := key(t)
				take(Command{Key: k, OneOff: true})
				check(d.send(Release, k).Record)
			},
			"prune": func(t *rapid.T) {
				if d.pruneKey(key(t), false) != Lost {
					d.configure(Settings{ResumeFloor: true}) // must have no effect
				}
			},
			"restart": func(t *rapid.T) { d.load(snapshotBytes(t, d.State)) },
			"back up": func(t *rapid.T) { backup, backupForgotten = snapshotBytes(t, d.State), maps.Clone(forgotten) },
			"restore": func(*rapid.T) {
				base += 1 << 20
				d.restoreBackup(backup, base)
				forgotten = maps.Clone(backupForgotten)
			},
			"bootstrap": func(*rapid.T) {
				base += 1 << 20
				d.bootstrap(newestVersion, base)
				clear(forgotten)
			},
			"": func(t *rapid.T) {
				for _, k := range keys {
					l := d.Lookup(k)
					check(l.Record)
					if l.Known && !l.Record.Held && !recorded[k] {
						t.Fatalf("a one-off tenure left %+v", l)
					}
				}
			},
		})
	})
}

// upgraded returns a finalized cluster without an epoch base. Its floor moves and is
// at 1, and ann has live data of epoch 1.
func upgraded(t *testing.T) *driver {
	d := &driver{t: t}
	d.bootstrap(FirstVersion, 0)
	d.take(Command{Key: "ann"})
	d.send(Release, "ann")
	d.take(Command{Key: "bob"})
	d.send(Forget, "bob")
	d.send(Release, "bob")
	d.configure(Settings{Version: version2})
	if d.Floor() != 1 || d.FloorState() != tenure.FloorMoving {
		t.Fatalf("floor %d is %s", d.Floor(), d.FloorState())
	}
	return d
}

func TestOrdinaryRecordSurvivesOneOff(t *testing.T) {
	for _, c := range []Command{{Key: "ann", OneOff: true}, {Key: "ann", Unrecorded: true}, {Key: "ann", Discard: true}} {
		d := upgraded(t)
		d.take(c)
		d.send(Release, "ann")
		if l := d.Lookup("ann"); l.Known == c.Discard || l.Known && l.Record.ForgottenAtEpoch != 0 || d.Floor() != 1 {
			t.Errorf("after %+v: %+v, floor %d", c, l, d.Floor())
		}
	}
}

func TestUnrecordedIgnoresFloor(t *testing.T) {
	d := upgraded(t)
	d.take(Command{Key: "locked", OneOff: true})
	for _, key := range []string{"new", "locked"} {
		r := d.take(Command{Key: key, Unrecorded: true})
		next := d.do(Command{Kind: Release, Key: key, Owner: "o", Epoch: r.Epoch, Successor: "o", RequestID: "next", TTL: time.Second})
		if r.ForgottenAtEpoch != 0 || next.Code != Granted || next.Record.ForgottenAtEpoch != 0 {
			t.Errorf("granted %+v, then %+v", r, next)
		}
		if r := d.send(Forget, key); r.Code != Invalid {
			t.Errorf("forget: %+v", r)
		}
		d.send(Release, key)
		if d.Lookup(key).Known {
			t.Errorf("%s left a record", key)
		}
	}
}

func TestStoppedFloorWithoutEpochBase(t *testing.T) {
	d := upgraded(t)
	d.configure(Settings{StopFloor: true})
	d.load(snapshotBytes(t, d.State))
	d.take(Command{Key: "ann"})
	d.send(Forget, "ann")
	d.send(Release, "ann")
	if l := d.Lookup("ann"); d.Floor() != 1 || l.Record.ForgottenAtEpoch != 2 {
		t.Errorf("floor %d, %+v", d.Floor(), l)
	}
}

func TestPruneKeepsForgottenEpochs(t *testing.T) {
	d := upgraded(t)
	if code := d.pruneKey("ann", false); code != Lost {
		t.Errorf("pruning a record below the floor: %v", code)
	}
	if code := d.pruneKey("ann", true); code != Changed || d.FloorState() != tenure.FloorMoving {
		t.Errorf("pruning without data: %v, floor %s", code, d.FloorState())
	}
	d.take(Command{Key: "eve"})
	if code := d.pruneKey("eve", false); code != Released {
		t.Errorf("pruning an expired record: %v", code)
	}
	d.restoreBackup(snapshotBytes(t, d.State), 100)
	if code := d.configure(Settings{ResumeFloor: true}); code != Invalid || d.FloorState() != tenure.FloorPinned {
		t.Errorf("resuming after a prune and a restore: %v, floor %s", code, d.FloorState())
	}
}

func TestVersion2Format(t *testing.T) {
	commands := []Command{
		{Kind: Acquire, Key: "a", Owner: "o", RequestID: "a", TTL: time.Second, Unrecorded: true},
		{Kind: Acquire, Key: "ann", Owner: "o", RequestID: "a", TTL: time.Second, Unrecorded: true},
		{Kind: Acquire, Key: "b", Owner: "o", RequestID: "a", TTL: time.Second, Discard: true},
		{Kind: Release, Key: "b", Prune: true, Evidence: Evidence{Epoch: 2, GrantIndex: 100}},
		{Kind: Release, Key: "c", Prune: true, NoData: true, Evidence: Evidence{Epoch: 2}},
		{Kind: Cluster, Settings: Settings{StopFloor: true}},
	}
	for _, c := range commands {
		if _, err := AppendVersion(nil, FirstVersion, []Command{c}); err == nil {
			t.Errorf("%+v was encoded in version 1", c)
		}
	}
	entry, err := AppendEntry(nil, commands)
	if err != nil {
		t.Fatal(err)
	}
	golden(t, "entry-v2", entry)
	if decoded, err := DecodeEntry(entry); err != nil || !slices.Equal(decoded, commands) {
		t.Errorf("decoded %+v, %v", decoded, err)
	}
	if _, err := New().Apply(1, entry, nil); !errors.Is(err, ErrMalformed) {
		t.Errorf("applying it before finalize: %v", err)
	}
	d := upgraded(t)
	mustApply(t, d.State, 100, commands)
	golden(t, "snapshot-v2", snapshotBytes(t, d.State))
	audit(t, d.State)
}
