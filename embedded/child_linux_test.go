package embedded

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/auth"
	"example.com/tenure/client"
	"example.com/tenure/internal/longtest"
)

func setups(t *testing.T, n int, common setup) []setup {
	common.Peers = freePeers(t, n)
	all := make([]setup, n)
	for i := range all {
		all[i] = common
		all[i].Index = i
		all[i].Dir = t.TempDir()
	}
	return all
}

func startAll(t *testing.T, all []setup) []*program {
	var programs []*program
	for _, s := range all {
		programs = append(programs, s.start(t))
	}
	return programs
}

func record(t *testing.T, s setup, key string) tenure.Record {
	t.Helper()
	var addrs []string
	for _, peer := range s.Peers {
		addrs = append(addrs, peer.Addr)
	}
	c, err := client.Dial(client.Config{Addrs: addrs})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	view, err := c.Get(within(t), key)
	if err != nil {
		t.Fatal(err)
	}
	return view.Record
}

// awaitVoters waits until every node is ready, so that any one of them may stop.
func awaitVoters(t *testing.T, s setup) {
	for _, peer := range s.Peers {
		eventually(t, peer.ID+" is ready", func() bool {
			response, err := http.Get("http://" + peer.Addr + "/readyz")
			if err != nil {
				return false
			}
			defer response.Body.Close()
			return response.StatusCode == http.StatusOK
		})
	}
}

func TestExitOfTheChildReleasesNothing(t *testing.T) {
	t.Parallel()
	all := setups(t, 3, setup{TTL: longTTL, LastWill: true})
	first := startAll(t, all)[0]
	first.do("acquire k")
	awaitVoters(t, all[0])
	first.signal(first.child, syscall.SIGKILL)
	if cause := first.await("done: "); !strings.Contains(cause, "signal: killed") {
		t.Errorf("Err is %q", cause)
	}

	// The node's directory is free now, but the process with the gate is alive.
	second := all[0].start(t)
	second.await("cannot prove that the previous process exited")
	second.do("acquire other")
	time.Sleep(time.Second) // a release by either of lastwill's proofs would arrive by now
	if !record(t, all[0], "k").Held {
		t.Fatal("the lease was released while its gate was open")
	}
	first.do("check k")
	first.do("release k") // through the other nodes
	second.do("acquire k")
}

func TestLastWillReleasesAfterTheParentExits(t *testing.T) {
	t.Parallel()
	all := setups(t, 3, setup{TTL: longTTL, LastWill: true})
	programs := startAll(t, all)
	programs[0].do("acquire k")
	awaitVoters(t, all[0])
	programs[0].signal(programs[0].service, syscall.SIGKILL)
	programs[1].do("acquire k")
}

func TestRestartAfterKillFindsTheDirectoryFree(t *testing.T) {
	t.Parallel()
	s := setups(t, 1, setup{TTL: longTTL, LastWill: true})[0]
	first := s.start(t)
	first.do("acquire k")
	first.signal(first.child, syscall.SIGSTOP) // it cannot notice anything itself
	first.killAll()
	eventually(t, "the child has exited", func() bool { return !alive(first.child) })
	second := s.start(t)
	second.do("acquire k")
	second.await("released the previous process's leases")
}

func TestSignalsLeaveTheNodeRunningUntilTheRelease(t *testing.T) {
	t.Parallel()
	s := setups(t, 1, setup{TTL: longTTL})[0]
	first := s.start(t)
	first.do("acquire k")
	first.await("program.r1") // a line of the node, under the name of the parent's logger
	first.signal(first.child, syscall.SIGTERM)
	first.signal(-first.service, syscall.SIGTERM)
	first.succeed("closed")
	if alive(first.child) {
		t.Error("the child outlived Close")
	}
	s.start(t).do("acquire k")
}

func TestProgramsStopTogether(t *testing.T) {
	t.Parallel()
	all := setups(t, 3, setup{TTL: longTTL})
	programs := startAll(t, all)
	for i, p := range programs {
		p.do(fmt.Sprint("acquire k", i))
		eventually(t, "the node is present", func() bool { return record(t, all[0], presencePrefix+all[0].Peers[i].ID).Held })
	}
	awaitVoters(t, all[0])
	for _, p := range programs {
		p.signal(p.service, syscall.SIGTERM)
	}
	for _, p := range programs {
		p.succeed("closed")
	}
}

func TestRestartedNodeTakesItsPresenceOver(t *testing.T) {
	t.Parallel()
	s := setups(t, 1, setup{TTL: longTTL})[0]
	key := presencePrefix + "r1"
	first := s.start(t)
	eventually(t, "the node is present", func() bool { return record(t, s, key).Held })
	before := record(t, s, key).Owner
	first.killAll()
	s.start(t)
	eventually(t, "the new node is present", func() bool {
		now := record(t, s, key)
		return now.Held && now.Owner != before
	})
}

func TestParentSeesWhyTheNodeStopped(t *testing.T) {
	t.Parallel()
	all := setups(t, 3, setup{TTL: longTTL})
	programs := startAll(t, all)
	awaitVoters(t, all[0])
	eventually(t, "r3 is removed", func() bool {
		request, err := http.NewRequest(http.MethodDelete, "http://"+all[0].Peers[0].Addr+"/v1/members/r3", nil)
		if err != nil {
			t.Fatal(err)
		}
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			return false
		}
		defer response.Body.Close()
		return response.StatusCode < 300
	})
	if cause := programs[2].await("done: "); !strings.HasPrefix(cause, "true ") {
		t.Errorf("Err does not match node.ErrRemoved: %s", cause)
	}
}

func TestOpenReturnsTheChildsError(t *testing.T) {
	t.Parallel()
	s := setups(t, 1, setup{TTL: time.Nanosecond})[0]
	if cause := s.launch(t).await("open failed: "); !strings.HasPrefix(cause, "true invalid ttl") {
		t.Errorf("an invalid TTL: %s", cause)
	}
	s.TTL = longTTL
	s.start(t)
	if cause := s.launch(t).await("open failed: "); !strings.Contains(cause, s.Dir) {
		t.Errorf("a directory in use: %s", cause)
	}
}

func TestNodeRunsInTheProcessWithoutAChild(t *testing.T) {
	t.Parallel()
	p := setups(t, 1, setup{TTL: longTTL, Leave: t.TempDir()})[0].start(t)
	if p.child != 0 {
		t.Fatal("a child started in a directory that does not exist")
	}
	p.await("the node runs in this process")
	p.do("acquire k")
}

func TestChildExitsWhenItsPipeCloses(t *testing.T) {
	t.Parallel()
	p := setups(t, 1, setup{TTL: longTTL})[0].start(t)
	p.do("hang-up") // as the parent's exit does, but without the parent-death signal
	if cause := p.await("done: "); !strings.Contains(cause, "exit status 1") {
		t.Errorf("the child did not exit immediately: %s", cause)
	}
}

func TestStoppedChildIsKilled(t *testing.T) {
	longtest.Require(t)
	t.Parallel()
	p := setups(t, 1, setup{TTL: longTTL})[0].start(t)
	both := func(sig syscall.Signal) {
		p.signal(p.service, sig)
		p.signal(p.child, sig)
	}
	both(syscall.SIGSTOP) // a paused container keeps its node
	time.Sleep((missedHeartbeats + 1) * heartbeatTimeout)
	both(syscall.SIGCONT)
	p.do("acquire k")

	p.signal(p.child, syscall.SIGSTOP)
	if cause := p.await("done: "); !strings.Contains(cause, errSilent.Error()) {
		t.Errorf("Err is %q", cause)
	}
	eventually(t, "the child has exited", func() bool { return !alive(p.child) })
}

func TestSecondChildHasANameAndNoOwnersLock(t *testing.T) {
	t.Parallel()
	p := setups(t, 1, setup{TTL: longTTL, LastWill: true, Reopen: true})[0].start(t)
	hasLock := func(pid int) bool {
		links, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
		return slices.ContainsFunc(links, func(link string) bool {
			path, _ := os.Readlink(link)
			return filepath.Base(path) == "owners"
		})
	}
	if !hasLock(p.service) || hasLock(p.child) {
		t.Errorf("the parent has the lock: %t; the child: %t", hasLock(p.service), hasLock(p.child))
	}
	if name, err := os.ReadFile(fmt.Sprintf("/proc/%d/comm", p.child)); string(name) != "tenure-node\n" {
		t.Errorf("the child's name is %q (%v)", name, err)
	}
}

func TestChildInheritsAnUnchangedDirectory(t *testing.T) {
	c := newChild(callSite{}, setups(t, 1, setup{})[0].config).command
	if cmd, _ := c.again(); cmd.Dir != "" {
		t.Errorf("the child changes to %s", cmd.Dir)
	}
	t.Chdir(t.TempDir())
	if cmd, _ := c.again(); cmd.Dir != c.dir {
		t.Errorf("after Chdir, the child starts in %q, want %s", cmd.Dir, c.dir)
	}
}

func TestFlagsAfterMainGetAWarning(t *testing.T) {
	t.Parallel()
	setups(t, 1, setup{LateFlag: true})[0].start(t).await("use embedded.MainWith")
}

func TestChildWithTLS(t *testing.T) {
	t.Parallel()
	p := setups(t, 1, setup{TTL: longTTL, TLS: nodeCertificate(t)})[0].start(t)
	p.do("acquire k")
	p.signal(p.service, syscall.SIGTERM)
	p.succeed("closed")
}

// TestAllReplicasBusy runs 1,000 computing goroutines per processor on all three replicas.
func TestAllReplicasBusy(t *testing.T) {
	longtest.Require(t)
	for name, files := range map[string][]string{"plain": nil, "TLS": nodeCertificate(t)} {
		t.Run(name, func(t *testing.T) {
			programs := startAll(t, setups(t, 3, setup{TLS: files}))
			for _, p := range programs {
				p.do(fmt.Sprint("acquire k", p.service))
			}
			time.Sleep(4 * time.Second) // the cluster's start is over, and each holder has renewed
			before := elections(programs)
			for _, p := range programs {
				p.send(fmt.Sprint("compute k", p.service))
			}
			time.Sleep(time.Minute)
			for _, p := range programs {
				p.succeed(fmt.Sprint("compute k", p.service))
				p.do(fmt.Sprint("release k", p.service))
			}
			time.Sleep(time.Second) // the children's log lines arrive
			if after := elections(programs); before == 0 || after != before {
				t.Errorf("the log has %d elections before the load, and %d after it", before, after)
			}
		})
	}
}

func elections(programs []*program) (n int) {
	for _, p := range programs {
		p.mu.Lock()
		n += strings.Count(strings.Join(p.lines, "\n"), "entering candidate state")
		p.mu.Unlock()
	}
	return n
}

func nodeCertificate(t *testing.T) (paths []string) {
	ca, err := auth.NewAuthority("test")
	if err != nil {
		t.Fatal(err)
	}
	issued, err := ca.Issue(auth.DefaultNodeName)
	if err != nil {
		t.Fatal(err)
	}
	for _, content := range [][]byte{issued.Cert, issued.Key, ca.Cert} {
		path := filepath.Join(t.TempDir(), "pem")
		if err := os.WriteFile(path, content, 0o600); err != nil {
			t.Fatal(err)
		}
		paths = append(paths, path)
	}
	return paths
}
