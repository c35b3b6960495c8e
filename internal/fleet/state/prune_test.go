package state

import (
	"strconv"
	"testing"
	"time"
)

func TestPruneLimitsCrashHistory(t *testing.T) {
	table, now := NewTable("f"), time.Now()
	for i := range 1000 {
		table.Crashed(strconv.Itoa(i), now.Add(-time.Duration(i)*time.Second))
	}
	if table.Prune("", nil, now); len(table.crashes) != maxCrashed || table.crashes["0"].count != 1 {
		t.Errorf("%d names remain, the newest with %d crashes", len(table.crashes), table.crashes["0"].count)
	}
	if table.Prune("", nil, now.Add(2*forgiven)); len(table.crashes) != 0 {
		t.Errorf("%d forgiven names remain", len(table.crashes))
	}
}
