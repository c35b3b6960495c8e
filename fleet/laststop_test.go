package fleet_test

import (
	"net/http"
	"testing"
	"time"
)

func TestLastReplicasRefuseRequestsWithoutAWait(t *testing.T) {
	virtual(t, func(t *testing.T) {
		w := newWorld(t, 2)
		defer w.end()
		first, last := w.join("r1"), w.join("r2")
		time.Sleep(time.Minute)
		if err := first.drain(); err != nil {
			t.Fatal(err)
		}
		if status, body := first.post(w.names[0]); status != http.StatusOK {
			t.Fatalf("while another replica runs: %d %s", status, body)
		}
		if err := last.drain(); err != nil {
			t.Fatal(err)
		}
		for _, r := range []*replica{first, last} {
			began := time.Now()
			status, body := r.post(w.names[0])
			if status != http.StatusServiceUnavailable || time.Since(began) > 0 {
				t.Errorf("%s responds after %v: %d %s", r.name, time.Since(began), status, body)
			}
		}
	})
}
