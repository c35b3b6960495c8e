package fsm

import (
	"fmt"
	"testing"
	"time"

	"pgregory.net/rapid"
)

func TestRestampAgreesWithExecute(t *testing.T) {
	const keys = 6
	prepared := func() *State {
		commands := []Command{{Kind: Cluster, Settings: Settings{ClusterID: "c", LargestTTL: time.Minute}}}
		for i := range keys {
			commands = append(commands, Command{Kind: Acquire, Key: fmt.Sprint(i), Owner: "o", RequestID: "1", TTL: time.Second, OneOff: i%2 == 0})
		}
		for i := range 2 {
			commands = append(commands, Command{Kind: Release, Key: fmt.Sprint(i), Owner: "o", Epoch: 1})
		}
		s := New()
		applyAll(t, s, commands)
		return s
	}
	const wrapsToASecond = time.Second + time.Millisecond<<32
	shortcuts := 0
	rapid.Check(t, func(t *rapid.T) {
		short, long := prepared(), prepared()
		for range 20 {
			slot := rapid.Uint32Range(0, keys).Draw(t, "slot")
			c := item{
				kind:   rapid.SampledFrom([]Kind{Renew, Renew, Renew, Release, Forget}).Draw(t, "kind"),
				ttl:    rapid.SampledFrom([]time.Duration{time.Second, 2 * time.Second, time.Hour, wrapsToASecond}).Draw(t, "ttl"),
				number: Number{Slot: slot, Serial: uint64(slot) + rapid.Uint64Range(1, 2).Draw(t, "serial")},
			}
			short.index++
			long.index++
			var got, want Result
			long.execute(&c, &want)
			if short.restamp(&c, &got) {
				shortcuts++
			} else {
				short.execute(&c, &got)
			}
			key := fmt.Sprint(slot)
			if got != want || short.Checksum() != long.Checksum() || short.Lookup(key) != long.Lookup(key) {
				t.Fatalf("the results or the states differ after %+v: got %+v, want %+v", c, got, want)
			}
		}
	})
	if shortcuts == 0 {
		t.Error("no command took the shortcut")
	}
}
