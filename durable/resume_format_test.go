package durable

import (
	"errors"
	"os"
	"reflect"
	"testing"
)

var layeredHead = head{
	seal: 9, tail: 8, first: 40, runs: []run{{7, 45}},
	snapshot: snapshot{epoch: 7, number: 1, parts: 5, seq: 41, bases: []snapshot{{epoch: 2, number: 3, parts: 3, seq: 10}, {epoch: 2, number: 4, parts: 4, seq: 20}}},
}

func TestLayeredHeadFormat(t *testing.T) {
	id := keyID("k")
	golden, err := os.ReadFile("testdata/head3.golden")
	if err != nil {
		t.Fatal(err)
	}
	if h, err := decodeHead(id, golden); err != nil || !reflect.DeepEqual(h, layeredHead) {
		t.Errorf("got %+v, %v", h, err)
	}
	content := func(data []byte) string {
		return string(data[:prefixBytes]) + string(data[prefixBytes+nonceBytes:len(data)-4])
	}
	if content(encodeHead(id, layeredHead)) != content(golden) {
		t.Error("the head differs from the golden file; a changed format needs a new version")
	}
	if _, err := unframe(id+"/head", golden); !errors.Is(err, ErrUnknownFormat) {
		t.Errorf("a reader of format 1 got %v", err)
	}
}

func FuzzLayeredHead(f *testing.F) {
	data := encodeHead("id", layeredHead)
	f.Add(data[prefixBytes : len(data)-4])
	f.Fuzz(func(t *testing.T, payload []byte) {
		h, err := decodeHead("id", frameAs(layeredVersion, "id/head", payload))
		if err != nil {
			return
		}
		if again, err := decodeHead("id", encodeHead("id", h)); err != nil || !reflect.DeepEqual(again, h) {
			t.Errorf("%+v became %+v, %v", h, again, err)
		}
	})
}
