package leader

import (
	"errors"
	"testing"
	"testing/synctest"

	"example.com/tenure"
)

// Reads share a request, but never one whose entry was proposed before they began.
func TestReadsShareTheNextEntry(t *testing.T) {
	inBubble(t, func(t *testing.T, b *bench) {
		read := func() <-chan uint64 {
			result := make(chan uint64, 1)
			go func() {
				index, err := b.s.ReadIndex(t.Context())
				if err != nil {
					t.Error(err)
				}
				result <- index
			}()
			synctest.Wait()
			return result
		}
		synctest.Wait()
		letGo := b.holdEntries()
		proposed := read()
		var later []<-chan uint64
		for range 100 {
			later = append(later, read())
		}
		b.s.mu.Lock()
		if n := len(b.s.inbox); n != 1 {
			t.Errorf("100 reads made %d requests, want 1", n)
		}
		b.s.mu.Unlock()
		letGo()
		first := <-proposed
		for _, result := range later {
			if index := <-result; index != first+1 {
				t.Fatalf("a read that began during entry %d got index %d", first, index)
			}
		}
		b.stop()
		<-b.ended
		for range 2 {
			if _, err := b.s.ReadIndex(t.Context()); !errors.Is(err, tenure.ErrUnavailable) {
				t.Errorf("after the leadership: %v", err)
			}
		}
	})
}
