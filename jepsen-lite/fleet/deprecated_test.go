package fleet

import (
	"path/filepath"
	"reflect"
	"testing"
	"time"
)

func TestDeprecatedPlanRoundTrip(t *testing.T) {
	p := Draw(1, Options{Replicas: 3, Keys: []string{"a"}, TTL: time.Second, Safety: time.Minute, Available: time.Second, Kinds: []string{"kill"}})
	path := filepath.Join(t.TempDir(), "plan.json")
	if err := p.WriteFile(path); err != nil {
		t.Fatal(err)
	}
	if read, err := ReadFile(path); err != nil || len(p.Faults) == 0 || !reflect.DeepEqual(read, p) {
		t.Errorf("read %+v, %v; wrote %+v", read, err, p)
	}
	p.Replicas = 0
	if p.Validate() == nil {
		t.Error("a plan without replicas is valid")
	}
}
