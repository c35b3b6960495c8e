package fleet

import (
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/internal/unsynced"
	"example.com/tenure/jepsen-lite/plan"
)

// blockWrites fill a block of 4 KiB with their values alone. Appends to a block that is on the disk survive.
const blockWrites = 700

// A power is the state of a run in which kills lose unsynced data.
type power struct {
	disk    *unsynced.Disk
	flushed bool // since the replicas' first start
	tested  bool // all replicas have lost power, and no flush can have hidden a loss

	mu       sync.Mutex
	appended map[string][]fs.FileInfo // by each replica at its last kill
}

// preparePower ends the run if it needs power failures, and the file system does not support them.
func (a *Arena) preparePower() error {
	if !a.cfg.PowerLoss {
		return nil
	}
	disk, err := unsynced.Open(a.cfg.Dir)
	if err != nil {
		return a.fleet.conclude(history.Event{Kind: history.Note, F: history.Inconclusive, Msg: fmt.Sprintf(
			"%s: %v. Put the run's directory on ext4 with --out or Config.Dir", plan.PowerLoss, err)})
	}
	a.power = &power{disk: disk, appended: make(map[string][]fs.FileInfo)}
	return nil
}

// cutPower kills a replica, and removes the unsynced data in its own directory.
func (a *Arena) cutPower(ctx context.Context, r Replica) error {
	_ = a.fleet.pause(ctx, r) // so that it opens no further file; it may be paused already
	time.Sleep(stepTime)
	appended := unsynced.AppendedBy(a.fleet.processesOf(r.Name))
	if err := a.fleet.kill(ctx, r); err != nil {
		_ = a.fleet.resume(ctx, r) // the adapter may be unable to kill
		return err
	}
	a.power.mu.Lock()
	a.power.appended[r.Name] = appended
	a.power.mu.Unlock()
	a.dropUnsynced(filepath.Join(dataFolder, r.Name), appended)
	return nil
}

func (a *Arena) dropUnsynced(dir string, appended []fs.FileInfo) {
	const mostNamed = 2
	losses, err := a.power.disk.Drop(dir, appended)
	if err != nil {
		a.rec.write(history.Event{Kind: history.Note, F: history.Inconclusive, Msg: fmt.Sprintf(
			"%s: cannot remove the unsynced data in %s: %v. Run the replicas as the user of jepsen-lite, and keep the files of other servers elsewhere", plan.PowerLoss, dir, err)})
	}
	var named []string
	for _, loss := range losses[:min(len(losses), mostNamed)] {
		named = append(named, fmt.Sprintf("%s (%d bytes)", loss.Path, loss.Bytes))
	}
	if len(losses) > mostNamed {
		named = append(named, fmt.Sprintf("and %d more files", len(losses)-mostNamed))
	}
	if len(losses) > 0 {
		a.rec.write(history.Event{Kind: history.Note, F: history.Measured, Msg: fmt.Sprintf(
			"%s: at %.2fs, unsynced data was lost in %s", plan.PowerLoss, a.rec.now().Seconds(), strings.Join(named, ", "))})
	}
}

// powerLoss kills all replicas under writes, so that the shared directory also loses its unsynced data.
func (m *aimer) powerLoss(ctx context.Context) error {
	t := m.newAttempt(plan.PowerLoss, m.someKeys())
	defer background(ctx, func(ctx context.Context) { m.workload.readEverywhere(ctx, m, t.keys, m.fleet.replicas) })()
	if err := m.fleet.awaitReady(ctx); err != nil {
		return err
	}
	if err := m.workload.awaitServed(ctx, m, t.keys, m.next); err != nil {
		return err
	}
	exposed := m.workload.writeUnsynced(ctx, t)
	_, err := t.inject(ctx, plan.Fault{Kind: plan.KillHolder, Targets: names(m.fleet.replicas)})
	t.stopStreams()
	if err == nil {
		m.arena.power.tested = m.arena.power.tested || exposed && !m.arena.power.disk.Flushed()
		var appended []fs.FileInfo
		for _, r := range m.fleet.replicas {
			appended = append(appended, m.arena.power.appended[r.Name]...)
		}
		m.arena.dropUnsynced(sharedFolder, appended)
	}
	if err := cmp.Or(err, t.finish(ctx), m.fleet.awaitReady(ctx)); err != nil {
		return err
	}
	return m.workload.verify(ctx, m, t.keys, m.next)
}

// writeUnsynced writes until a service that does not sync would have something to lose. One that syncs
// on a timer has that only for a moment, after a file has outgrown its last block. The result is false
// if a flush may have saved all data.
func (*requests) writeUnsynced(ctx context.Context, t *attempt) (exposed bool) {
	power := t.arena.power
	t.stream(ctx, t.workload.write, t.keys, t.fleet.replicas, t.ttl/10)
	busy := t.stream(ctx, t.workload.write, t.keys[:min(1, len(t.keys))], slices.Repeat(t.fleet.replicas, directWriters), 0)
	start := time.Now()
	var beforeMark int64
	var earlier, previous []string // the growing files in the last two rounds
	until(ctx, t.limit, func() bool {
		if power.markIfFlushed() {
			beforeMark = busy.successes.Load()
		}
		writes := busy.successes.Load() - beforeMark
		exposed = !power.flushed || writes >= blockWrites
		growing := append(power.disk.Growing(dataFolder), power.disk.Growing(sharedFolder)...)
		outgrown := slices.ContainsFunc(growing, func(path string) bool { return slices.Contains(previous, path) && !slices.Contains(earlier, path) })
		earlier, previous = previous, growing
		due := outgrown && time.Since(start) > t.ttl/2 || writes >= 2*blockWrites && time.Since(start) > t.ttl*3/2 || time.Since(start) > t.limit/2
		return due && (exposed || power.tested)
	})
	if busy.successes.Load() < blockWrites && time.Since(start) > t.limit/2 {
		t.rec.untested("small unsynced appends: the service acknowledged fewer than %d writes to one key before a power failure, which may not fill a block", blockWrites)
	}
	return exposed
}

// writeUnsynced lets the worker run for a TTL without a flush.
func (*worker) writeUnsynced(ctx context.Context, t *attempt) (exposed bool) {
	marked := time.Now()
	return until(ctx, t.limit, func() bool {
		if t.arena.power.markIfFlushed() {
			marked = time.Now()
		}
		return time.Since(marked) > t.ttl
	})
}

// markIfFlushed reports whether the file system was flushed since the last mark, and then sets a new one.
func (p *power) markIfFlushed() bool {
	if !p.disk.Flushed() {
		return false
	}
	_ = p.disk.Mark() // otherwise it still counts as flushed
	p.flushed = true
	return true
}

// notePower says why the plan's power failures prove nothing, if that is so.
func (a *Arena) notePower(p *plan.Plan) {
	var problem string
	switch {
	case !p.PowerLoss:
		return
	case !slices.Contains(a.kinds, plan.KillHolder):
		problem = "the replicas cannot be killed"
	case !a.power.tested && slices.Contains(p.Aimed, plan.PowerLoss):
		problem = "no failure came before the file system was flushed, which hides a missing sync. Stop other programs that call sync, or give the run its own file system"
	}
	if problem != "" {
		a.rec.write(history.Event{Kind: history.Note, F: history.Inconclusive, Msg: plan.PowerLoss + ": " + problem})
	}
}
