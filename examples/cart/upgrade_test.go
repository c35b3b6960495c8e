package main

import (
	"os"
	"regexp"
	"testing"
)

// Readers copy this program, so one file has all that concerns its earlier releases.
// .ci/checks/cart runs the upgrades.
func TestUpgradeStaysInItsFile(t *testing.T) {
	aboutUpgrades := regexp.MustCompile(`(?i).*(upgrad|\b0\.\d+\.0\b[^.]|ConfigureNode).*`)
	for _, name := range []string{"main.go", "cart.go", "flags.go"} {
		source, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		if line := aboutUpgrades.Find(source); line != nil {
			t.Errorf("%s: move this to upgrade.go: %s", name, line)
		}
	}
}
