package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"example.com/tenure/internal/procs"
	jepsenlite "example.com/tenure/jepsen-lite"
)

// The child leaves its parent's process group, as under many supervisors.
func TestSignalSelectsProcesses(t *testing.T) {
	for signal, want := range map[string]string{signalBoth: "TT", signalParent: "TS", signalChild: "ST"} {
		r := jepsenlite.Replica{Name: "r1", Log: filepath.Join(t.TempDir(), "log")}
		s := &replicas{command: []string{"sh", "-c", "setsid sleep 600 & wait"}, signal: signal, ttl: 50 * time.Millisecond}
		if err := s.Start(t.Context(), r); err != nil {
			t.Fatal(err)
		}
		var pids []int
		await := func(want string) {
			t.Helper()
			for end, got := time.Now().Add(time.Minute), ""; got != want; time.Sleep(5 * time.Millisecond) {
				if time.Now().After(end) {
					t.Errorf("--signal %s: the parent and the child are in states %q, want %q", signal, got, want)
					return
				}
				got, pids = "", append([]int{s.of(r).Pid()}, procs.Descendants(s.of(r).Pid())...)
				for _, pid := range pids {
					stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
					if _, state, ok := strings.Cut(string(stat), ") "); ok {
						got += state[:1]
					}
				}
			}
		}
		await("SS")
		if err := s.Pause(t.Context(), r); err != nil {
			t.Error(err)
		}
		await(want)
		if err := s.Resume(t.Context(), r); err != nil {
			t.Error(err)
		}
		await("SS")
		if err := s.Kill(t.Context(), r); err != nil || len(procs.IDs(pids).Running()) > 0 {
			t.Errorf("--signal %s: a process survived the kill: %v", signal, err)
		}
	}
}

// Only the run may restart a replica, because it must wait for --ready afterwards.
func TestParentWithoutItsChildrenCountsAsExited(t *testing.T) {
	r := jepsenlite.Replica{Name: "r1", Log: filepath.Join(t.TempDir(), "log")}
	s := &replicas{command: []string{"sleep", "600"}, signal: signalChild, ttl: 20 * time.Millisecond}
	if err := errors.Join(s.Start(t.Context(), r), s.Pause(t.Context(), r), s.Resume(t.Context(), r)); err != nil {
		t.Fatal(err)
	}
	defer s.Kill(t.Context(), r)
	if exited, status := s.Exited(r); !exited || status == nil {
		t.Errorf("exited: %t, with the status %v", exited, status)
	}
}
