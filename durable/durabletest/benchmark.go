package durabletest

import (
	"fmt"
	"testing"

	"example.com/tenure/durable"
	"example.com/tenure/durable/internal/scenario"
)

// Benchmark compares Log.Append on one key ("fenced") with one Backend.Put per record
// ("unfenced"), for 1 and 64 writers and records of 128 bytes. It makes no checkpoints
// and leaves its data behind.
func Benchmark(b *testing.B, backend durable.Backend) {
	record := make([]byte, 128)
	for _, writers := range []int{1, 64} {
		measure := func(b *testing.B, write func(i int) error) {
			b.ResetTimer()
			parallel(b, writers, b.N, write)
			b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "writes/s")
		}
		b.Run(fmt.Sprintf("writers=%d/unfenced", writers), func(b *testing.B) {
			_, id := newKey(b, backend)
			measure(b, func(i int) error { return backend.Put(b.Context(), id, fmt.Sprint("log-1-", i), record) })
		})
		b.Run(fmt.Sprintf("writers=%d/fenced", writers), func(b *testing.B) {
			key, _ := newKey(b, backend)
			options := durable.Options{Create: true, Apply: func(uint64, []byte) error { return nil }}
			log, err := durable.New(backend).Open(b.Context(), key, scenario.Lease(b, 2), options)
			scenario.Must(b, err)
			measure(b, func(int) error {
				_, err := log.Append(b.Context(), record)
				return err
			})
		})
	}
}
