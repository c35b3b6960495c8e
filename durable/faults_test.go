package durable_test

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure/durable"
	"example.com/tenure/durable/durabletest"
	"example.com/tenure/durable/internal/scenario"
)

var (
	seeds   = flag.Uint64("seeds", 300, "number of schedules in TestRandomSchedules")
	errDisk = errors.New("injected disk error")
)

// The module in ./integration runs the suite on real files and servers.
func TestConformance(t *testing.T) { durabletest.Run(t, memory()) }

// A process stops at each disk operation in turn, leaving changes that are visible
// but not synced. Another process acts on them, and then the power fails.
func TestPowerLossAtEveryStep(t *testing.T) {
	for _, scripts := range [][2]string{{"", "oa"}, {"oa", "oac"}, {"oa", "e"}} {
		for _, next := range []string{"", "s", "o", "e"} {
			for mode, keep := range map[string]func(int) bool{
				"none kept":  func(int) bool { return false },
				"first lost": func(i int) bool { return i > 1 },
			} {
				synctest.Test(t, func(t *testing.T) {
					for step, more := int32(1), true; more; step++ {
						disk, history := durable.NewMemDisk(), scenario.New(t)
						must(t, history.Run(disk.Mount(nil), 1, scripts[0]))
						var calls atomic.Int32
						_ = history.Run(disk.Mount(func() error {
							if calls.Add(1) >= step {
								return errFinal
							}
							return nil
						}), 2, scripts[1])
						must(t, history.Run(disk.Mount(nil), 3, next))
						changes := 0
						disk.LosePower(func() bool { changes++; return keep(changes) })
						history.Verify(disk.Mount(nil))
						if t.Failed() {
							t.Fatalf("scripts %q and %q, step %d, %s", scripts, next, step, mode)
						}
						more = calls.Load() >= step
					}
				})
			}
		}
	}
}

// A swap whose last sync failed is visible, but must not count as durable.
func TestPowerLossAfterOneDiskError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for step, more := int32(1), true; more; step++ {
			disk, history := durable.NewMemDisk(), scenario.New(t)
			must(t, history.Run(disk.Mount(nil), 1, "oa"))
			var calls atomic.Int32
			_ = history.Run(disk.Mount(func() error {
				if calls.Add(1) == step {
					return errDisk
				}
				return nil
			}), 2, "oaa")
			disk.LosePower(func() bool { return false })
			history.Verify(disk.Mount(nil))
			more = calls.Load() >= step
		}
	})
}

// Owners and sweepers run concurrently with pauses and disk errors until the power
// fails. Replay a seed with -run 'TestRandomSchedules/^N$' and a large enough -seeds.
func TestRandomSchedules(t *testing.T) {
	if testing.Short() {
		t.Skip("takes a second or more")
	}
	for seed := range *seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { runSchedule(t, seed) })
		})
	}
}

func runSchedule(t *testing.T, seed uint64) {
	var mu sync.Mutex
	source := rand.New(rand.NewPCG(seed, 0))
	random := func(n time.Duration) time.Duration {
		mu.Lock()
		defer mu.Unlock()
		return time.Duration(source.Int64N(int64(n)))
	}
	disk, history := durable.NewMemDisk(), scenario.New(t)
	powerLoss := time.Now().Add(random(time.Second))
	before := func() error {
		time.Sleep(random(time.Millisecond))
		if random(40) == 0 {
			time.Sleep(random(150 * time.Millisecond))
		}
		switch n := random(400); {
		case time.Now().After(powerLoss), n < 2:
			return errFinal
		case n < 4:
			return errDisk
		}
		return nil
	}
	scripts := []string{"o", "oaaaa", "oaacaca", "ocac", "oacs", "oaea", "e", "ssssssss"}
	var owners sync.WaitGroup
	for epoch := range uint64(8) {
		script := scripts[random(time.Duration(len(scripts)))]
		start := time.Duration(epoch)*70*time.Millisecond + random(100*time.Millisecond)
		owners.Go(func() {
			time.Sleep(start)
			_ = history.Run(disk.Mount(before), epoch+1, script) // Verify checks the outcome
		})
	}
	owners.Wait()
	disk.LosePower(func() bool { return random(2) == 0 })
	history.Verify(disk.Mount(nil))
}
