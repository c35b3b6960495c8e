package cli

import "testing"

func TestParseSize(t *testing.T) {
	for text, want := range map[string]int64{"0": 0, "1048576KiB": 1 << 30, "1073741824B": 1 << 30, "4GiB": 4 << 30, "512Mi": 512 << 20, "1.5 GB": 1.5e9, "2K": 2000, "4g": 4e9, "512mb": 512e6, "4Gb": 4e9, "500k": 5e5, "1gib": 1 << 30, "999999TiB": 999999 << 40} {
		if got, ok := parseSize(text); !ok || got != want {
			t.Errorf("%q: got %d, %v; want %d", text, got, ok, want)
		}
	}
	for _, text := range []string{"", "512", "-1GiB", "GiB", "1e3GB", "1,5GB", "9999999TiB", "4GiB "} {
		if got, ok := parseSize(text); ok {
			t.Errorf("%q was accepted as %d", text, got)
		}
	}
}
