package storeuse

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"reflect"
	"testing"
	"testing/synctest"
	"time"
)

// eachReleasedChallenge runs test on a store with each challenge that a founder of 0.12.0 has written.
// cluster is the cluster of the mark that the founder has replaced.
func eachReleasedChallenge(t *testing.T, test func(t *testing.T, challenged *memorySlot, cluster string)) {
	for file, cluster := range map[string]string{"mark-1-founding.golden": "fleet", "mark-1-founding-no-fleet.golden": ""} {
		t.Run(file, func(t *testing.T) {
			stored, err := os.ReadFile(filepath.Join("testdata", file))
			if err != nil {
				t.Fatal(err)
			}
			synctest.Test(t, func(t *testing.T) { test(t, &memorySlot{stored: stored}, cluster) })
		})
	}
}

// fieldsOf returns the fields of a stored mark, except its random nonce.
func fieldsOf(t *testing.T, slot *memorySlot) (fields map[string]any) {
	t.Helper()
	stored, _ := slot.Read(t.Context())
	if err := json.Unmarshal(stored, &fields); err != nil {
		t.Fatal(err)
	}
	delete(fields, "nonce")
	return fields
}

func TestFounderWritesTheReleasedChallenge(t *testing.T) {
	eachReleasedChallenge(t, func(t *testing.T, challenged *memorySlot, cluster string) {
		slot := new(memorySlot)
		slot.user("notes", cluster).Mark(t.Context())
		// The deadline lies between two of the founder's reads, which are 1 s apart.
		if err := reserveWithin(t.Context(), slot.startFounder(t.Context()), 1500*time.Millisecond); err != errPending {
			t.Fatalf("got %v, want %v", err, errPending)
		}
		if got, want := fieldsOf(t, slot), fieldsOf(t, challenged); !reflect.DeepEqual(got, want) {
			t.Errorf("the challenge is %v, want %v", got, want)
		}
	})
}

func TestReplicaWithAClusterRespondsToAReleasedFounder(t *testing.T) {
	eachReleasedChallenge(t, func(t *testing.T, slot *memorySlot, _ string) {
		go slot.user("notes", "fleet").Defend(t.Context())
		synctest.Wait()
		want := map[string]any{"format": 1.0, "fleet": "notes", "cluster_id": "fleet"}
		if got := fieldsOf(t, slot); !reflect.DeepEqual(got, want) {
			t.Errorf("the response is %v, want %v", got, want)
		}
	})
}

// A replica without a cluster must neither respond to the challenge nor start it again.
func TestFounderSharesTheReleasedChallenge(t *testing.T) {
	eachReleasedChallenge(t, func(t *testing.T, slot *memorySlot, _ string) {
		challenge, began := slot.stored, time.Now()
		err := slot.startFounder(t.Context()).Challenge(t.Context())
		if waited := time.Since(began); err != nil || waited < Wait {
			t.Errorf("got %v after %v, want success after %v", err, waited, Wait)
		}
		if stored, _ := slot.Read(t.Context()); !bytes.Equal(stored, challenge) {
			t.Errorf("the mark is %s, want %s", stored, challenge)
		}
	})
}
