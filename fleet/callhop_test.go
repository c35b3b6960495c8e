package fleet

import (
	"errors"
	"testing"
)

const CallPath = callPath

// A reply that is damaged must never look like a success or a refusal.
func FuzzCallReply(f *testing.F) {
	for _, seed := range []string{`{"outcome":2,"result":null}`, `{"outcome":1,"declined":true,"kinds":["no_tenant"]}`, `{"outcome":0,"kinds":["new"]}`, `{"outcome":9}`, `{}`, "404 page not found"} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		result, outcome, err := decodeReply(invocation{}, body)
		if (err == nil) != (result != nil) || err == nil && outcome != Done || outcome < Unknown || outcome > Done || errors.Is(err, ErrBroken) {
			t.Errorf("got %q, %d, %v", result, outcome, err)
		}
	})
}
