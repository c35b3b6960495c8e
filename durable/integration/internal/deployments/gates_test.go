package deployments

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"example.com/tenure/lock"
	"example.com/tenure/service"
)

// A passage is a moment between two times at which a gate was open.
type passage struct {
	Kind, Key     string
	Epoch         uint64
	Before, After time.Time
}

// A gateLog is the file in which a replica records its passages.
type gateLog struct{ file *os.File }

func openGateLog(dir, id string) (gateLog, error) {
	file, err := os.OpenFile(filepath.Join(dir, id+".gates"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	return gateLog{file}, err
}

// pass records a passage unless ctx is cancelled, and reports whether it did.
func (g gateLog) pass(ctx context.Context, kind, key string, epoch uint64) bool {
	before := time.Now()
	if ctx.Err() != nil {
		return false
	}
	_ = json.NewEncoder(g.file).Encode(passage{kind, key, epoch, before, time.Now()}) // a test needs passages of each kind
	return true
}

const workInterval = 200 * time.Millisecond

func (g gateLog) work(ctx context.Context, tenant string, epoch uint64) {
	for g.pass(ctx, "run", tenant, epoch) {
		time.Sleep(workInterval)
	}
}

// lead competes for a lock, and records the end of each tenure.
func (g gateLog) lead(ctx context.Context, r *service.Replica) {
	for ; ctx.Err() == nil; time.Sleep(workInterval) {
		locked, unlock, err := r.Locks().Lock(ctx, "leader")
		if err != nil {
			continue
		}
		for g.pass(locked, "lock", "leader", lock.Lease(locked).Epoch()) {
			time.Sleep(workInterval)
		}
		unlock()
	}
}

// manyPrefix begins the names from manyTenants, and no other name.
const manyPrefix = "t"

func manyTenants(n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprint(manyPrefix, i))
	}
	return names
}

// keepReading reads the tenant "quiet" from memory at each of these replicas. The result waits
// for the readers, and returns their passages and the number of failed reads.
func (s *site) keepReading(replicas ...*replica) (stop func() ([]passage, int)) {
	ctx, cancel := context.WithCancel(s.Context())
	var readers sync.WaitGroup
	var mu sync.Mutex
	var reads []passage
	var failed int
	for _, r := range replicas {
		readers.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(workInterval) {
				p := passage{Kind: "read", Key: "quiet", Before: time.Now()}
				ok := call("GET", r.http+"/quiet/epoch", &p.Epoch)
				p.After = time.Now()
				mu.Lock()
				if ok {
					reads = append(reads, p)
				} else {
					failed++
				}
				mu.Unlock()
			}
		})
	}
	return func() ([]passage, int) {
		cancel()
		readers.Wait()
		return reads, failed
	}
}

// passages returns what the replicas have recorded since a time.
func (s *site) passages(since time.Time) (all []passage) {
	paths, _ := filepath.Glob(filepath.Join(s.dir, "*.gates"))
	for _, path := range paths {
		text, err := os.ReadFile(path)
		s.must(err)
		for line := range bytes.Lines(text) {
			var p passage
			if json.Unmarshal(line, &p) == nil && p.Before.After(since) { // the last line may be incomplete
				all = append(all, p)
			}
		}
	}
	return all
}

// epochsOf returns the epochs of the passages of one kind.
func epochsOf(passages []passage, kind string) (epochs []uint64) {
	for _, p := range passages {
		if p.Kind == kind && !slices.Contains(epochs, p.Epoch) {
			epochs = append(epochs, p.Epoch)
		}
	}
	return epochs
}

// checkNoOverlap fails if a gate was open after that of a later epoch had been.
func (s *site) checkNoOverlap(passages []passage) {
	s.Helper()
	for _, old := range passages {
		for _, next := range passages {
			if old.Key == next.Key && old.Epoch < next.Epoch && old.Before.After(next.After) {
				s.Fatalf("two owners: %+v follows %+v", old, next)
			}
		}
	}
}
