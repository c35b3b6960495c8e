package consensus

import (
	"testing"
	"time"
)

// A busy node receives new commit indexes before it has applied the earlier ones. Its age must
// follow the entries that it has applied.
func TestAgeOfABusyNode(t *testing.T) {
	var f freshness
	const told = 100 // The commit index rises in these steps, and the node lags by 150 entries.
	for i := range 50 {
		now, applied := time.Duration(i)*time.Second/10, uint64(max(0, i*told-150))
		f.hear(now, uint64(i*told), applied)
		if age := f.age(now, applied); i > 5 && (age < 0 || age > time.Second/2) {
			t.Fatalf("the state is %v old after %v, and 0.2 s behind", age, now)
		}
	}
	if f.steadySince(0) != 0 {
		t.Errorf("it heard late of grants until %v", f.steady)
	}
}
