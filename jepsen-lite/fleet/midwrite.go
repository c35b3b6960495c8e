package fleet

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"example.com/tenure/internal/procs"
	"example.com/tenure/jepsen-lite/nemesis"
	"example.com/tenure/jepsen-lite/plan"
)

const (
	maxListed  = 500                   // entries of the shared directory
	stepTime   = 2 * time.Millisecond  // for a pause to take effect, and between two pauses
	settleTime = 50 * time.Millisecond // for a replica that is not paused to finish a write
	minPauses  = 100                   // about as many as an idle machine makes in half a second
)

// sqliteFile matches the files that SQLite writes under its lock. An owner that is paused
// with that lock would block its successor.
var sqliteFile = regexp.MustCompile(`-(journal|wal|shm)$`)

// A listing has the files below a directory, and whether each is empty.
type listing map[string]bool

func listFiles(dir string) listing {
	files, entries := make(listing), 0
	_ = filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if entries++; entries > maxListed {
			return fs.SkipAll
		}
		if err == nil && !entry.IsDir() {
			if info, err := entry.Info(); err == nil && !sqliteFile.MatchString(path) {
				files[path] = info.Size() == 0
			}
		}
		if database, ok := strings.CutSuffix(path, "-shm"); ok {
			delete(files, database)
		}
		return nil // files come and go
	})
	return files
}

// unfinished returns the files that are new or were truncated, as during a write.
func (idle listing) unfinished(dir string) listing {
	files := listFiles(dir)
	maps.DeleteFunc(files, func(path string, empty bool) bool {
		wasEmpty, existed := idle[path]
		return existed && (wasEmpty || !empty)
	})
	return files
}

// lasting returns the files that find reports for the whole period.
func lasting(ctx context.Context, period time.Duration, find func() listing) listing {
	files := find()
	for end := time.Now().Add(period); len(files) > 0 && time.Now().Before(end) && nemesis.Sleep(ctx, stepTime); {
		now := find()
		maps.DeleteFunc(files, func(path string, _ bool) bool {
			_, remains := now[path]
			return !remains
		})
	}
	return files
}

// writeFinder watches the running service for at most the period, and returns a function
// that finds its unfinished writes. If the service keeps new files, such as one per record,
// only an empty one shows such a write.
func (idle listing) writeFinder(ctx context.Context, dir string, period time.Duration) func() listing {
	kept := lasting(ctx, period, func() listing { return idle.unfinished(dir) })
	return func() listing {
		files := idle.unfinished(dir)
		maps.DeleteFunc(files, func(path string, empty bool) bool { return len(kept) > 0 && !empty || kept[path] })
		return files
	}
}

// pauseMidWrite pauses the victim between a gate check and the write that follows it, which
// can be a tiny part of a request. It records whether it has succeeded. A store's relay
// holds such a write. Otherwise the shared directory may show it, or ptrace stops it.
func (t *attempt) pauseMidWrite(ctx context.Context, idle listing) (resume nemesis.Heal, err error) {
	release := func(context.Context) error { return nil }
	stores := slices.DeleteFunc(slices.Sorted(maps.Keys(t.cfg.Relays)), func(name string) bool {
		return name == plan.ClusterRelay || !t.relays.Dialed(t.victim.Name, name)
	})
	paused := false
	if len(stores) > 0 && t.may(plan.Partition) {
		release, err = t.inject(ctx, plan.Fault{Kind: plan.Partition, Targets: links([]string{t.victim.Name}, stores)})
		t.heldWrite, t.heldAt = true, stores
	} else if paused, err = t.pauseAtNewFile(ctx, idle); paused {
		t.heldWrite = true
	} else if err == nil {
		release = t.holdWrites()
	}
	if err == nil && !paused {
		err = t.cfg.Adapter.Pause(ctx, t.victim)
	}
	if err != nil {
		return nil, fmt.Errorf("pause %s: %w", t.victim.Name, err)
	}
	return t.healOnce(t.record(plan.PauseHolder, []string{t.victim.Name}), func(ctx context.Context) error {
		return errors.Join(release(ctx), t.cfg.Adapter.Resume(ctx, t.victim))
	}), nil
}

// pauseAtNewFile pauses and resumes the victim for a quarter of the TTL, or for up to two
// TTLs if a busy machine needs that long for minPauses. It leaves the victim paused as soon
// as the shared directory shows an unfinished write.
func (t *attempt) pauseAtNewFile(ctx context.Context, idle listing) (paused bool, err error) {
	if len(idle) == 0 {
		return false, nil
	}
	start := time.Now()
	findWrites := idle.writeFinder(ctx, t.victim.Shared, t.ttl/4)
	for pauses := 0; nemesis.Sleep(ctx, stepTime); pauses++ {
		if took := time.Since(start); took > 2*t.ttl || took > t.ttl/4 && pauses >= minPauses {
			break
		}
		if err := t.cfg.Adapter.Pause(ctx, t.victim); err != nil {
			return false, err
		}
		nemesis.Sleep(ctx, stepTime)
		if len(lasting(ctx, settleTime, findWrites)) > 0 { // the files of other owners come and go
			return true, nil
		}
		resumed := time.Now()
		if err := t.cfg.Adapter.Resume(ctx, t.victim); err != nil || time.Since(resumed) >= t.ttl/4 {
			return false, err // an adapter that is this slow cannot make enough pauses
		}
	}
	return false, nil
}

// holdWrites stops the victim's threads that are about to write, if the harness has started
// its processes.
func (t *attempt) holdWrites() nemesis.Heal {
	target := procs.Target{Dir: t.victim.Dir, Limit: t.ttl / 2}
	switch a := t.cfg.Adapter.(type) {
	case interface{ pausedProcesses(Replica) procs.IDs }: // it embeds Processes
		target.Processes = a.pausedProcesses(t.victim)
	case interface{ PausedProcesses(Replica) procs.IDs }: // the command's
		target.Processes = a.PausedProcesses(t.victim)
	}
	addrs := []string{t.victim.Relays[plan.ClusterRelay]}
	for _, p := range t.victim.Peers {
		addrs = slices.Concat(addrs, p.Listen, p.Dial)
	}
	for _, addr := range addrs {
		_, port, _ := net.SplitHostPort(addr) // there may be no cluster relay
		target.Ports = append(target.Ports, port)
	}
	release, servers, err := procs.HoldWrites(target)
	if err != nil {
		t.notHeld = err
		return func(context.Context) error { return nil }
	}
	t.heldWrite, t.heldAt = true, servers
	heal := func(context.Context) error { release(); return nil }
	t.heals = append(t.heals, heal)
	return heal
}
