package fleet

import (
	"context"
	"errors"
	"io/fs"
	"maps"
	"net"
	"os"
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
	slowResume = 5 * time.Millisecond  // a signal is faster, and a command such as docker unpause is slower

	// convincingWrites must succeed under ptrace to show that writes fill no new files. On a
	// busy machine, a few can succeed while the tracer detaches.
	convincingWrites = 100

	minPauses = 100 // about as many as an idle machine makes in half a second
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

// unchanged returns the files that still exist, and have not been filled or emptied.
func (l listing) unchanged() listing {
	files := maps.Clone(l)
	maps.DeleteFunc(files, func(path string, empty bool) bool {
		info, err := os.Lstat(path)
		return err != nil || empty != (info.Size() == 0)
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

// directoryTimes returns when a file was last created or removed in each directory below dir.
func directoryTimes(dir string) map[string]time.Time {
	times, entries := make(map[string]time.Time), 0
	_ = filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if entries++; entries > maxListed {
			return fs.SkipAll
		}
		if err == nil && entry.IsDir() {
			if info, err := entry.Info(); err == nil {
				times[path] = info.ModTime()
			}
		}
		return nil // directories come and go
	})
	return times
}

// showsJournal reports whether SQLite has a journal below dir within the period. Its journals
// come and go like unfinished files, but no pause can hold such a write.
func showsJournal(ctx context.Context, dir string, period time.Duration) (found bool) {
	for end := time.Now().Add(period); !found && time.Now().Before(end) && nemesis.Sleep(ctx, stepTime); {
		entries := 0
		_ = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
			entries++
			found = sqliteFile.MatchString(path)
			if found || entries > maxListed {
				return fs.SkipAll
			}
			return nil // files come and go
		})
	}
	return found
}

// holdInProcess stops the victim's threads that are about to write. If that does not apply, it
// pauses the victim repeatedly, until the shared directory shows an unfinished file.
func (t *attempt) holdInProcess(ctx context.Context, forwarders []Replica) (hold, error) {
	defer t.aimer.suspendReaders()() // the tracer would have to step through their system calls
	idle, before := listFiles(t.victim.Shared), directoryTimes(t.victim.Shared)
	writers := t.burst(ctx, forwarders)
	start, served := time.Now(), writers.successes.Load()
	expected := 0
	if t.scenario == plan.Overlap { // which needs a held write for as many keys as possible
		expected = len(t.workload.ownedBy(t.victim, t.busyKeys()))
	}
	h := t.holdThreads(t.victim, len(idle) > 0, expected, func() { // earlier writes were not traced
		start = time.Now()
		served = writers.successes.Load()
	})
	served = writers.successes.Load() - served
	traced := !errors.Is(h.err, errors.ErrUnsupported)
	if traced && h.err != nil && writers.flowsSince(start) {
		h.err = inapplicable(h.err.Error() + ", although it served writes")
		h.ruledOut = served >= convincingWrites
	}
	if !errors.Is(h.err, errors.ErrUnsupported) {
		return h, nil
	}
	files, err := t.pauseAtNewFile(ctx, idle)
	createsFiles := len(idle) > 0 && !maps.EqualFunc(before, directoryTimes(t.victim.Shared), time.Time.Equal)
	switch {
	case len(files) > 0:
		return hold{certain: true, files: files}, nil
	case createsFiles && traced && served < convincingWrites:
		h.err = errors.New("neither ptrace nor a pause found an unfinished file in the shared directory")
	case errors.Is(err, errSlowPauses):
		h.err = inapplicable(h.err.Error() + "; " + err.Error())
	case createsFiles && !traced && !showsJournal(ctx, t.victim.Shared, t.ttl/4):
		h.err = errors.New("no pause found an unfinished file in the shared directory")
	}
	if errors.Is(err, errSlowPauses) {
		return h, nil
	}
	return h, err
}

// errSlowPauses means that the adapter cannot make enough pauses to find an unfinished file.
var errSlowPauses = errors.New("pauses take too long to find an unfinished file")

// pauseAtNewFile pauses and resumes the victim for a quarter of the TTL, or for up to two
// TTLs if a busy machine needs that long for minPauses. It leaves the victim paused as soon
// as the shared directory shows an unfinished write.
func (t *attempt) pauseAtNewFile(ctx context.Context, idle listing) (unfinished listing, err error) {
	if len(idle) == 0 {
		return nil, nil
	}
	start := time.Now()
	findWrites := idle.writeFinder(ctx, t.victim.Shared, t.ttl/4)
	var fastest time.Duration // of the resumes
	for pauses := 0; nemesis.Sleep(ctx, stepTime); pauses++ {
		if took := time.Since(start); took > 2*t.ttl || took > t.ttl/4 && pauses >= minPauses {
			break
		}
		if err := t.fleet.pause(ctx, t.victim); err != nil {
			return nil, err
		}
		nemesis.Sleep(ctx, stepTime)
		unfinished = lasting(ctx, settleTime, findWrites) // the files of other owners come and go
		if len(unfinished) > 0 {
			return unfinished, nil
		}
		resumed := time.Now()
		if err := t.fleet.resume(ctx, t.victim); err != nil {
			return nil, err
		}
		took := time.Since(resumed)
		if pauses == 0 || took < fastest {
			fastest = took
		}
		if fastest >= t.ttl/4 {
			break
		}
	}
	if fastest > slowResume {
		return nil, errSlowPauses
	}
	return nil, nil
}

// holdThreads stops a replica's threads that are about to write, if the harness has started
// its processes.
func (t *attempt) holdThreads(r Replica, hasFiles bool, expected int, attached func()) (h hold) {
	isWrite := func(message []byte) bool { return t.workload.keyIn(message) != "" }
	target := procs.Target{Processes: t.fleet.processesOf(r.Name), Dir: r.Dir, Limit: t.ttl / 2, Expected: expected, IsWrite: isWrite, Attached: attached}
	if hasFiles {
		target.Shared = r.Shared
		target.Creations = r.Name != t.victim.Name // a successor must stop before its seal
	}
	if a, ok := t.cfg.Adapter.(interface{ PausedProcesses(Replica) procs.IDs }); ok { // the command's
		target.Processes = a.PausedProcesses(r)
	}
	addrs := []string{r.Relays[plan.ClusterRelay]}
	if t.may(plan.Partition) { // then the relays hold what goes through them
		addrs = slices.Collect(maps.Values(r.Relays))
	}
	for _, p := range r.Peers {
		addrs = slices.Concat(addrs, p.Listen, p.Advertise, p.Dial)
	}
	for _, addr := range addrs {
		_, port, _ := net.SplitHostPort(addr) // there may be no cluster relay
		target.Ports = append(target.Ports, port)
	}
	release, servers, err := procs.HoldWrites(target)
	if err != nil {
		return hold{err: err}
	}
	h = hold{certain: len(servers) == 0, at: servers}
	h.release = func(context.Context) error { release(); return nil }
	t.heals = append(t.heals, h.release)
	return h
}
