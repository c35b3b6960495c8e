//go:build unix

package main

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"example.com/tenure/internal/longtest"
)

func TestFailoverLeavesNothingBehind(t *testing.T) {
	longtest.Require(t)
	temp := t.TempDir()
	t.Setenv("TMPDIR", temp)
	var out strings.Builder
	if err := run(t.Context(), &out); err != nil {
		t.Fatalf("%v\n%s", err, &out)
	}
	want := regexp.MustCompile(`^Started r1 .*\nKilled the voter r1 .*\nReplaced r2 .*\nAll \d{3,} acknowledged writes are in their carts`)
	if !want.MatchString(out.String()) {
		t.Errorf("unexpected output:\n%s", &out)
	}
	readme, err := os.ReadFile("../../README.md")
	if err != nil {
		t.Fatal(err)
	}
	number := regexp.MustCompile(`\b\d+`)
	if !strings.Contains(number.ReplaceAllString(string(readme), "N"), "$ go run ./examples/failover\n"+number.ReplaceAllString(out.String(), "N")) {
		t.Errorf("the README shows another output than:\n%s", &out)
	}
	if left, err := os.ReadDir(temp); err != nil || len(left) > 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
}

func TestVerificationFindsWrongCarts(t *testing.T) {
	acknowledged := strings.Fields("1 2 4")
	for stored, want := range map[string]bool{
		"1 2 4":     true,
		"1 2 3 4 5": true,
		"1 4":       false,
		"1 2 2 4":   false,
		"2 1 4":     false,
		"":          false,
	} {
		if got := hasOnceInOrder(strings.Fields(stored), acknowledged); got != want {
			t.Errorf("a cart with %q passes: %v, want %v", stored, got, want)
		}
	}
}
