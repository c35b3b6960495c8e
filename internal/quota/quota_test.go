package quota

import (
	"errors"
	"testing"

	"example.com/tenure"
)

func TestAdmit(t *testing.T) {
	for _, c := range []struct {
		key            string
		records, limit int
		refused        bool
	}{
		{"job", 1 << 25, 0, false},
		{"job", 99, 100, false},
		{"job", 100, 100, true},
		{"books/t/ann", 100, 100, true},
		{"books/m", 100, 100, true},
		{"books/planner", 100, 100, false},
		{"books/m/r1/x", 4195, 100, false},
		{"books/m/r1/x", 4196, 100, true},
	} {
		if err := Admit(c.key, c.records, 0, c.limit); errors.Is(err, tenure.ErrQuota) != c.refused {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

func TestLimitFollowsRecordSize(t *testing.T) {
	q := Quota{Bytes: 1_600_000}
	if empty, long := q.Limit(0, 0), q.Limit(1000, 1_000_000); empty != 10_000 || long != 1601 {
		t.Errorf("limit %d when empty and %d with long keys", empty, long)
	}
	if set, none := New(7).Limit(5, 1<<30), New(-1).Limit(5, 1<<30); set != 7 || none != 0 {
		t.Errorf("explicit limit %d, disabled limit %d", set, none)
	}
}

func TestAlarmsLeaveRoomForWakes(t *testing.T) {
	const hint = "notes/alarm/1/2-3/ann"
	if err := Admit(hint, 899, 0, 1000); err != nil {
		t.Errorf("below 90%%: %v", err)
	}
	if Admit(hint, 900, 900, 1000) == nil || Admit("notes/t/ann", 999, 0, 1000) != nil {
		t.Error("above 90%, want a hint refused and a tenant admitted")
	}
	if !IsFleetKey(hint) {
		t.Error("prune would remove a hint")
	}
}
