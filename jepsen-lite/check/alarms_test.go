package check_test

import (
	"fmt"
	"strings"
	"testing"

	"example.com/tenure/jepsen-lite/check"
	"example.com/tenure/jepsen-lite/history"
)

func TestAlarmsNeedEvidence(t *testing.T) {
	const event = `{"t":%d,"kind":"alarm","f":%q,"key":"t%d","owner":"r1/a","epoch":%d,"reading":%[1]d,"until":20}` + "\n"
	for _, c := range []struct {
		name                          string
		acknowledged, ran, woken, end int
		want                          check.Verdict
	}{
		{"enough", 10, 10, 3, 200, check.Valid},
		{"none", 0, 0, 0, 200, check.Unknown},
		{"too few", 9, 9, 9, 200, check.Unknown},
		{"too few asleep", 10, 10, 2, 200, check.Unknown},
		{"within the backoff", 10, 9, 9, 179, check.Unknown},
		{"lost", 10, 9, 9, 180, check.Violated},
	} {
		t.Run(c.name, func(t *testing.T) {
			text := `{"t":0,"kind":"run","terms":{"version":3,"seed":1,"arena":"x","timed":true,"available":100,"tells":["alarms"]}}` + "\n"
			for i := range c.acknowledged {
				text += fmt.Sprintf(event, 10, history.Scheduled, i, 1)
				if i < c.woken {
					text += fmt.Sprintf(event, 20, history.Ran, i, 2)
				} else if i < c.ran {
					text += fmt.Sprintf(event, 20, history.Ran, i, 1)
				}
			}
			text += fmt.Sprintf(`{"t":50,"kind":"phase","f":"liveness"}`+"\n"+`{"t":%d,"kind":"end"}`, c.end)
			h, err := history.Parse(strings.NewReader(text))
			if err != nil {
				t.Fatal(err)
			}
			if j := check.Judge(h); j.Verdict != c.want {
				t.Errorf("verdict %s, want %s: %q", j.Verdict, c.want, j.Reasons)
			}
		})
	}
}
