package check_test

import (
	"strings"
	"testing"

	"example.com/tenure/jepsen-lite/check"
	"example.com/tenure/jepsen-lite/history"
)

// r1 is killed with write 7 in a relay. The message arrives at 50, and r1 stays down until 80.
const lateDelivery = `{"t":0,"kind":"run","terms":{"version":8,"seed":1,"arena":"fleet","timed":true,"tells":["data"]}}
{"t":11,"kind":"invoke","f":"put","id":1,"node":"r1","key":"k","value":7}
{"t":20,"kind":"info","f":"put","id":1,"key":"k"}
{"t":30,"kind":"invoke","f":"list","id":2,"node":"r2","key":"k"}
{"t":31,"kind":"ok","f":"list","id":2,"key":"k","epoch":2}
{"t":60,"kind":"invoke","f":"list","id":3,"node":"r2","key":"k"}
{"t":61,"kind":"ok","f":"list","id":3,"key":"k","epoch":3,"values":"7"}
{"t":80,"kind":"note","f":"delivered","node":"r1","key":"k","epoch":1,"sent":10,"until":50}
{"t":90,"kind":"end"}
`

func TestLateWriteOfADeadOwner(t *testing.T) {
	for name, c := range map[string]struct{ old, edited, want string }{
		"the store accepts it":               {"", "", "W9"},
		"the store refuses it":               {`,"values":"7"`, "", "valid"},
		"it was stored before the takeover":  {`"epoch":2`, `"epoch":2,"values":"7"`, "valid"},
		"its sender may have restarted":      {`{"t":61,`, `{"t":81,`, "valid"},
		"a forwarder may have retried it":    {`"id":1,"node":"r1"`, `"id":1,"node":"r3"`, "valid"},
		"it was forwarded, and then retried": {`"sent":10`, `"values":"7","sent":10`, "valid"},
		"the others sent other writes":       {`"sent":10`, `"values":"6,8","sent":10`, "W9"},
		"it had failed before the hold":      {`"sent":10`, `"sent":25`, "valid"},
		"no successor had served the key":    {`"epoch":2`, `"epoch":1`, "valid"},
	} {
		h, err := history.Parse(strings.NewReader(strings.Replace(lateDelivery, c.old, c.edited, 1)))
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		f := check.Data.Check(h)
		if got := outcome(check.Judgement{Verdict: f.Verdict, Findings: []check.Finding{f}}); got != c.want {
			t.Errorf("%s: got %s, want %s: %+v", name, got, c.want, f)
		}
	}
}
