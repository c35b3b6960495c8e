package state

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/wire"
)

// BenchmarkChurn measures what each replica of an on-demand fleet pays for the wakes and
// sleeps of all tenants: it decodes watch responses and applies them to its table.
// The results exclude system calls and the headers of packets.
func BenchmarkChurn(b *testing.B) {
	const tenants = 1_000_000
	for _, batch := range []int{1, 100} {
		b.Run(fmt.Sprintf("events-per-response=%d", batch), func(b *testing.B) {
			wakes := churnResponses(tenure.EventGranted, tenants, batch)
			sleeps := churnResponses(tenure.EventReleased, tenants, batch)
			var traffic, heap int
			for b.Loop() {
				empty := liveHeap(b)
				table := NewTable("large")
				table.SetOnDemand()
				traffic = applyResponses(b, table, wakes)
				heap = liveHeap(b) - empty
				if table.Len() != tenants {
					b.Fatalf("%d tenants are awake, want %d", table.Len(), tenants)
				}
				traffic += applyResponses(b, table, sleeps)
				table.Prune("", func(string) bool { return false }, time.Now(), func() {})
				if table.Len() != 0 {
					b.Fatalf("%d sleeping tenants remain", table.Len())
				}
			}
			b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/(2*tenants), "ns/event")
			b.ReportMetric(float64(traffic)/(2*tenants), "wire-B/event")
			b.ReportMetric(float64(heap)/tenants, "heap-B/tenant")
		})
	}
}

// churnResponses encodes one event for each tenant, in random order and on 100 replicas.
func churnResponses(kind tenure.EventKind, tenants, batch int) (responses [][]byte) {
	index := uint64(tenants)
	for chunk := range slices.Chunk(rand.Perm(tenants), batch) {
		index++
		var events []tenure.Event
		for _, n := range chunk {
			events = append(events, tenure.Event{Kind: kind, Index: index, Record: tenure.Record{
				Key:   fmt.Sprintf("large/t/tenant-%06d", n),
				Owner: fmt.Sprintf("r%d/abcdefghijklmnop", n%100),
				Epoch: uint64(n + 1),
				Held:  kind == tenure.EventGranted,
			}})
		}
		responses = append(responses, wire.AppendFollowed(nil, &wire.Followed{ID: "w", Seen: index}, wire.AppendEvents(nil, events)))
	}
	return responses
}

func applyResponses(b *testing.B, table *Table, responses [][]byte) (size int) {
	var events []tenure.Event
	for _, response := range responses {
		news, err := wire.DecodeFollowed(response)
		if err != nil {
			b.Fatal(err)
		}
		if events, _, err = wire.DecodeEvents(events[:0], news.Blocks); err != nil {
			b.Fatal(err)
		}
		now := time.Now()
		for i := range events {
			table.Put(events[i].Record, now)
		}
		size += len(response)
	}
	return size
}

func liveHeap(b *testing.B) int {
	b.StopTimer()
	defer b.StartTimer()
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int(stats.HeapAlloc)
}
