package state

import (
	"fmt"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/wire"
)

// BenchmarkTable is what a replica pays for each tenant of a fleet that starts: it reads
// that somebody was granted it, and keeps it.
func BenchmarkTable(b *testing.B) {
	const tenants, replicas = 100_000, 100
	var blocks [][]byte
	for r := range replicas {
		events := make([]tenure.Event, tenants/replicas)
		for i := range events {
			events[i] = tenure.Event{Kind: tenure.EventGranted, Index: uint64(r + 1), Record: tenure.Record{
				Key: fmt.Sprintf("large/t/tenant-%06d", i*replicas+r), Owner: fmt.Sprintf("r%d/abcdefghijklmnop", r), Epoch: 1, Held: true,
			}}
		}
		blocks = append(blocks, wire.AppendFollowed(nil, &wire.Followed{ID: "w"}, wire.AppendEvents(nil, events)))
	}
	b.ReportAllocs()
	var buffer []tenure.Event
	for b.Loop() {
		t, now := NewTable("large"), time.Now()
		for r := range replicas {
			owner := fmt.Sprintf("r%d/abcdefghijklmnop", r)
			t.Put(tenure.Record{Key: t.Member(owner, Member{}, nil), Owner: owner, Epoch: 1, Held: true}, now)
		}
		for _, block := range blocks {
			news, err := wire.DecodeFollowed(block)
			if err != nil {
				b.Fatal(err)
			}
			events, _, err := wire.DecodeEvents(buffer[:0], news.Blocks)
			if err != nil {
				b.Fatal(err)
			}
			for i := range events {
				t.Put(events[i].Record, now)
			}
			buffer = events
		}
		if t.Len() != tenants {
			b.Fatal(t.Len())
		}
	}
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/tenants, "ns/tenant")
}
