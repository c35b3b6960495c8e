package alarm

import (
	"testing"
	"time"

	"example.com/tenure/internal/fleet/keys"
)

func TestHintKeyFormat(t *testing.T) {
	const key = "notes/alarm/1798254000001/127099016455-3/a/b"
	h := hint{at: instantOf(time.UnixMilli(1798254000000).Add(time.Nanosecond)), epoch: 127099016455, n: 3}
	if got := h.key("notes", "a/b"); got != key {
		t.Errorf("got %s, want %s", got, key)
	}
	if got, tenant, ok := parseHint(key); got != h || tenant != "a/b" || !ok {
		t.Errorf("parsed %+v, %q, %v", got, tenant, ok)
	}
}

func TestExtremeTimes(t *testing.T) {
	for at, want := range map[time.Time]instant{{}: never, time.Unix(1<<60, 0): never, time.Unix(-1<<40, 0): 0} {
		if got := instantOf(at); got != want {
			t.Errorf("%v: got %d, want %d", at, got, want)
		}
	}
}

func FuzzParseHint(f *testing.F) {
	for _, key := range []string{"f/alarm/1/2-3/t", "f/alarm/01/2-3/t", "f/alarm/-1/2-3/t", "f/alarm/1/2/t", "f/alarm", "f/t/1/2-3/t"} {
		f.Add(key)
	}
	f.Fuzz(func(t *testing.T, key string) {
		if h, tenant, ok := parseHint(key); ok && (h.at < 0 || h.key(keys.Fleet(keys.Split(key).Fleet), tenant) != key) {
			t.Errorf("%q parses as %+v of %q", key, h, tenant)
		}
	})
}
