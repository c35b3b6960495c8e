package check_test

import (
	"fmt"
	"strings"
	"testing"

	"example.com/tenure/jepsen-lite/check"
	"example.com/tenure/jepsen-lite/history"
)

// Forgetting one key affects another key's forgotten epoch only once the floor moves.
func TestForgottenFloor(t *testing.T) {
	const text = `{"t":0,"kind":"run","terms":{"version":2,"seed":1,"arena":"written"}}
{"t":1,"kind":"invoke","f":"acquire","id":1,"key":"ann","owner":"a","req":"y","ttl":9}
{"t":2,"kind":"ok","id":1,"index":6,"ttl":9,"epoch":%d,"forgotten":%d}
{"t":3,"kind":"log","index":1,"f":"cluster","floor":%q}
{"t":3,"kind":"log","index":2,"f":"acquire","key":"bob","owner":"a","req":"x","ttl":9}
{"t":3,"kind":"log","index":3,"f":"forget","key":"bob","owner":"a","epoch":1}
{"t":3,"kind":"log","index":4,"f":"release","key":"bob","owner":"a","epoch":1}
{"t":3,"kind":"log","index":5,"f":"cluster","floor":%q}
{"t":3,"kind":"log","index":6,"f":"acquire","key":"ann","owner":"a","req":"y","ttl":9}
`
	for _, c := range []struct {
		before, after string
		floor         int
	}{
		{"", "", 1},
		{"", history.FloorStopped, 1},
		{history.FloorStopped, "", 0},
		{history.FloorStopped, history.FloorMoving, 1},
	} {
		for reported := range 2 {
			h, err := history.Parse(strings.NewReader(fmt.Sprintf(text, reported+1, reported, c.before, c.after)))
			if err != nil {
				t.Fatal(err)
			}
			if f := check.LogOrder.Check(h); (f.Verdict == check.Valid) != (reported == c.floor) {
				t.Errorf("%+v with forgotten epoch %d: %s %v", c, reported, f.Verdict, f.Violations)
			}
		}
	}
}
