package fleet

import (
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
)

const envListen, envDial, envMessage = "PEER_LISTEN", "PEER_DIAL", "PEER_MESSAGE"

// TestMain can be a replica that listens, and keeps one connection open. It can also only send a message.
func TestMain(m *testing.M) {
	if os.Getenv(envDial) == "" {
		os.Exit(m.Run())
	}
	if os.Getenv(envListen) == "" {
		conn, err := net.Dial("tcp", os.Getenv(envDial))
		if err == nil {
			_, err = io.WriteString(conn, os.Getenv(envMessage))
		}
		if err == nil {
			_, err = io.Copy(io.Discard, os.Stdin) // the connection stays open until the test has seen it
		}
		if err != nil {
			panic(err)
		}
		return
	}
	l, err := net.Listen("tcp", os.Getenv(envListen))
	if err != nil {
		panic(err)
	}
	defer l.Close()
	for end := time.Now().Add(2 * time.Minute); time.Now().Before(end); time.Sleep(retryWait) {
		if conn, err := net.Dial("tcp", os.Getenv(envDial)); err == nil {
			io.Copy(io.Discard, conn)
			conn.Close()
		}
	}
}

// The replicas are children of shells. r1 and r2 dial r2's advertised address, and r3 dials r1 directly.
func TestLinksBetweenPeers(t *testing.T) {
	type unused struct{ Adapter }
	adapter := &struct {
		Processes
		unused
	}{}
	adapter.Command = func(r Replica) *exec.Cmd {
		dial := r.Peers[1].Advertise[0]
		if r.Name == "r3" {
			dial = r.Peers[0].Listen[0]
		}
		cmd := exec.Command("sh", "-c", `"$0"; exit`, os.Args[0])
		cmd.Env = append(os.Environ(), envListen+"="+r.Listen[0], envDial+"="+dial)
		return cmd
	}
	a, _ := testArena(Config{Adapter: adapter, Replicas: 3, Ports: 1, Dir: t.TempDir()})
	defer a.fleet.relays.Close()
	if _, err := a.fleet.addReplicas(3, false); err != nil {
		t.Fatal(err)
	}
	for _, release := range a.fleet.releases {
		defer release()
	}
	for _, r := range a.fleet.replicas {
		if err := adapter.Start(t.Context(), r); err != nil {
			t.Fatal(err)
		}
		defer adapter.Kill(t.Context(), r)
	}
	const want = "[r1>r2 r2>r1] [r3>r1 ({addr})]"
	for got, start := "", time.Now(); got != want; time.Sleep(retryWait) {
		got = fmt.Sprint(a.fleet.peerLinks(a.fleet.replicas), a.fleet.directLinks(a.fleet.replicas))
		if time.Since(start) > time.Minute {
			t.Fatalf("the relayed and the direct links are %s, want %s", got, want)
		}
	}
	try := testAttempt(a, "", 0, 0)
	for link, idle := range map[string]bool{"r1>r2": false, "r3>r2": true, "r3>r1": true} {
		a.rec.early = nil
		heal, err := try.inject(t.Context(), plan.Fault{Kind: plan.Partition, Targets: []string{link}})
		if err == nil {
			err = heal(t.Context())
		}
		marked := slices.ContainsFunc(a.rec.early, func(e history.Event) bool { return e.Msg == history.NoConnection })
		if err != nil || marked != idle {
			t.Errorf("the partition of %s is marked as idle: %t, want %t (error %v)", link, marked, idle, err)
		}
	}

	// A partition counts only if no message has bypassed it.
	a.kinds, a.cfg.NeedsFault = []string{plan.Partition}, true
	for name, c := range map[string]struct {
		links   []string
		caller  bool // a process that belongs to no replica connects to r2
		message string
		counts  bool
	}{
		"relayed links":           {links: []string{"r1>r2"}, counts: true},
		"a direct link":           {links: []string{"r1>r2", "r1>r3"}},
		"an unidentified message": {links: []string{"r1>r2"}, caller: true, message: "alive"},
		"an unidentified probe":   {links: []string{"r1>r2"}, caller: true, counts: true},
	} {
		a.rec.early, a.fleet.faults.all = nil, nil
		heal, err := try.inject(t.Context(), plan.Fault{Kind: plan.Partition, Targets: c.links})
		if err != nil {
			t.Fatal(err)
		}
		if c.caller {
			callAndExit(t, a, a.fleet.replicas[1], c.message)
		}
		if err := heal(t.Context()); err != nil {
			t.Fatal(err)
		}
		a.noteMissedFaults(a.fleet.directLinks(a.fleet.replicas))
		notes := make(map[string]string)
		for _, e := range a.rec.early {
			notes[e.F] += e.Msg + "\n"
		}
		if (notes[history.Bypassed] == "") != c.counts || (notes[history.Inconclusive] == "") != c.counts || strings.Contains(notes[history.Untested], "not identified") != (c.message != "") {
			t.Errorf("a partition with %s: want it to count: %t, but the notes are %q", name, c.counts, notes)
		}
	}

	// On a busy machine, a replica can give up a request before the relay has identified it.
	conn, err := net.Dial("tcp", a.fleet.replicas[1].Advertise[0])
	if err != nil {
		t.Fatal(err)
	}
	conn.Close()
	identify := func() string {
		return a.fleet.identify(conn.LocalAddr().(*net.TCPAddr).AddrPort(), conn.RemoteAddr().(*net.TCPAddr).AddrPort(), "r2")
	}
	unblocked := identify()
	injectFault(try.target, plan.Partition, "r1>r2")
	if blocked := identify(); unblocked != "" || blocked != "r1" {
		t.Errorf("a caller that has left is %q without a partition and %q with one, want nobody and r1", unblocked, blocked)
	}
}

// callAndExit lets another process connect to a replica's advertised address, and waits until the relay has noticed.
func callAndExit(t *testing.T, a *Arena, r Replica, message string) {
	noticed := a.fleet.relays.Made
	if message != "" {
		noticed = a.fleet.member(r).anonymous.Load
	}
	before := noticed()
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), envDial+"="+r.Advertise[0], envMessage+"="+message)
	stdin, err := cmd.StdinPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	defer cmd.Wait()
	defer stdin.Close()
	for end := time.Now().Add(time.Minute); noticed() == before && time.Now().Before(end); {
		time.Sleep(time.Millisecond)
	}
}
