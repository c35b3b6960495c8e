//go:build unix

package fleet

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func TestReplicasThatFailToStartShowOneLog(t *testing.T) {
	processes := &Processes{Command: func(Replica) *exec.Cmd {
		return exec.Command("sh", "-c", "echo $JEPSEN_LITE_REPLICA has no index; exit 1")
	}}
	type noRequests struct{ Adapter }
	adapter := struct {
		*Processes
		noRequests
	}{Processes: processes}
	a, _ := testArena(Config{Adapter: adapter})
	a.stopWatchingLoad = func() {}
	for _, name := range []string{"r1", "r2", "r3"} {
		r := Replica{Name: name, Log: filepath.Join(t.TempDir(), "log")}
		a.fleet.replicas = append(a.fleet.replicas, r)
		if err := a.fleet.launch(t.Context(), r); err != nil {
			t.Fatal(err)
		}
		<-processes.child(name).Done()
	}
	if err := a.Close(); err == nil || strings.Count(err.Error(), "no index") != 1 || !strings.Contains(err.Error(), "| r1 has no index") {
		t.Errorf("got %v", err)
	}
}
