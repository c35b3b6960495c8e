package cli

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	osexec "os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/client"
	"example.com/tenure/fsm"
	"example.com/tenure/holder"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/longtest"
	"example.com/tenure/internal/wire"
)

// Bounds of the node that is to be starved.
const (
	starvedFiles  = 1024
	starvedMemory = 256 << 20
)

// Idle, slow, greedy and broken clients, all at once, over HTTP and the framed
// protocol, take no lease from anybody, neither with their connections nor with
// bytes, items, watches or listings: a node that may open 1,024 files stays below
// 256 MB, refuses what is too much with an error that names the bound, in each way
// over each protocol, and goes on to renew 2,000 leases.
func TestNobodyStarvesANode(t *testing.T) {
	longtest.Require(t)
	if underRace {
		t.Skip("the race detector makes each step of the node so much slower that it costs more than the clients: run it without")
	}
	const leases, ttl, siege = 2000, 20 * time.Second, 25 * time.Second
	addr, pid := startStarved(t)
	h := holderAt(t, addr, ttl)
	held := acquireMany(t, h, leases)

	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	var running sync.WaitGroup
	all := attacks(t)
	for _, a := range all {
		a.start(ctx, &running, addr)
	}
	start := time.Now()
	renewed := func() (count int) {
		for _, lease := range held {
			if time.Since(start)+lease.Remaining() > ttl-ttl/10 { // its fence counts from after start
				count++
			}
		}
		return count
	}
	// Until every lease was renewed and each kind was told its bound, however long that takes on this machine.
	for time.Since(start) < siege || renewed() < leases || time.Since(start) < 4*testPatience && slices.ContainsFunc(all, (*attack).silent) {
		for _, lease := range held {
			if err := lease.AssertHeld(); err != nil {
				cancel()
				running.Wait()
				if peak := peakMemory(t, pid); peak > starvedMemory {
					t.Fatalf("a lease was lost, and the node took %d MB of memory: %v", peak>>20, err)
				}
				t.Fatalf("a lease was lost: %v", err)
			}
		}
		time.Sleep(10 * time.Millisecond)
	}
	cancel()
	running.Wait()

	if peak := peakMemory(t, pid); peak > starvedMemory {
		t.Errorf("the node took %d MB of memory", peak>>20)
	} else {
		t.Logf("the node took %d MB of memory", peak>>20)
	}
	for _, a := range all {
		if a.silent() {
			t.Errorf("%s: no client was told %q", a.name, a.told)
		}
	}
	if err := h.Close(context.Background()); err != nil {
		t.Errorf("releasing the leases afterwards: %v", err)
	}
}

// startStarved starts a node of a cluster of its own under the bounds, and
// returns where it listens.
func startStarved(t *testing.T) (addr string, pid int) {
	t.Helper()
	addr = freeport.For(t)
	serve := fmt.Sprintf("ulimit -n %d && exec tenure serve --id n1 --data %s --listen %s --peers n1=%s", starvedFiles, t.TempDir(), addr, addr)
	cmd := osexec.Command("sh", "-c", serve)
	cmd.Env = append(os.Environ(), fmt.Sprintf("GOMEMLIMIT=%d", starvedMemory*3/4))
	var log bytes.Buffer
	cmd.Stderr = &log
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		if err := cmd.Wait(); err != nil {
			t.Errorf("the node ended with %v: %.4000s", err, log.String())
		}
	})
	for deadline := time.Now().Add(testPatience); ; time.Sleep(20 * time.Millisecond) {
		answer, err := http.Get("http://" + addr + "/readyz")
		if err == nil {
			_ = answer.Body.Close()
			if answer.StatusCode == http.StatusOK {
				return addr, cmd.Process.Pid
			}
		}
		if time.Now().After(deadline) {
			t.Fatalf("the node is not ready: %v", err)
		}
	}
}

// holderAt returns a holder whose store is the node at the address.
func holderAt(t *testing.T, addr string, ttl time.Duration) *holder.Holder {
	t.Helper()
	c, err := client.Dial(client.Config{Addrs: []string{addr}})
	if err != nil {
		t.Fatal(err)
	}
	h, err := holder.New(holder.Config{Store: c, Replica: "modest", TTL: ttl})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = h.Close(context.Background())
		_ = c.Close()
	})
	return h
}

func acquireMany(t *testing.T, h *holder.Holder, n int) []*holder.Lease {
	t.Helper()
	held := make([]*holder.Lease, n)
	var wg sync.WaitGroup
	for i := range held {
		wg.Go(func() {
			lease, err := h.Acquire(context.Background(), fmt.Sprint("tenant-", i))
			if err != nil {
				t.Error(err)
			}
			held[i] = lease
		})
	}
	wg.Wait()
	if t.Failed() {
		t.FailNow()
	}
	return held
}

// peakMemory returns the most that the process had in memory.
func peakMemory(t *testing.T, pid int) int {
	t.Helper()
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		t.Fatal(err)
	}
	found := regexp.MustCompile(`VmHWM:\s+(\d+) kB`).FindSubmatch(status)
	if found == nil {
		t.Fatalf("no peak in %s", status)
	}
	kib, _ := strconv.Atoi(string(found[1]))
	return kib << 10
}

// An attack is what many clients of one kind do, again and again.
type attack struct {
	name    string
	clients int
	act     act
	// told is what the node says to some of them: it names the bound that they
	// meet. "" is for those who ask for nothing, or hear nothing.
	told string
	word chan struct{} // closed when it was said
	once sync.Once
}

// An act is what a client does with a connection until it ends. It has hear know what
// the node said.
type act func(ctx context.Context, conn net.Conn, hear func(said string))

// attacks returns all kinds of bad clients.
func attacks(t *testing.T) []*attack {
	const (
		hello   = "\x01tnr\x00\x21" + `{"Purpose":2,"ProtocolVersion":1}` // of the framed protocol
		places  = "all 128 HTTP connections"                              // an eighth of the files
		waiting = "64 watches, queued acquires and backups are in progress over HTTP"
		memory  = "at most 32768 KiB together"
		page    = "must be from 1 to 1000"
	)
	items := func(n int, item string) string {
		return `{"owner":"greedy","ttl_ms":1000,"keys":[` + strings.Repeat(item+",", n-1) + item + `]}`
	}
	large := items(httpapi.PartItems, `{"key":"`+strings.Repeat("k", 400)+`","request_id":"q"}`)
	acquires := func(n int, wait time.Duration) []byte {
		ask := tenure.AcquireRequest{Owner: "greedy", Asks: slices.Repeat([]tenure.Ask{{Key: "tenant-1", RequestID: "q", TTL: time.Second, Wait: wait}}, n)}
		commands, waits := fsm.Acquires(ask)
		request, err := wire.AppendLeaseRequest(nil, commands, waits)
		if err != nil {
			t.Fatal(err)
		}
		return request
	}
	var reads []byte // requests to read a key, each on a stream of its own
	for stream := range byte(128) {
		for more := range byte(127) {
			reads = append(append(reads, 0, 0, 0, 10, 1, 128|stream, 1+more, wire.OpGet, 0), `"key"`...)
		}
	}
	numbered := make([]fsm.Command, fsm.MaxCommands)
	for i := range numbered {
		numbered[i] = fsm.Command{Kind: fsm.Release, Number: fsm.Number{Slot: uint32(i), Serial: uint64(i + 1)}}
	}
	entry, err := fsm.AppendEntry(nil, numbered)
	if err != nil {
		t.Fatal(err)
	}
	few := append([]byte{byte(len(entry))}, entry...) // 16 bytes for 65,536 items
	list := func(limit int) []byte { return fmt.Appendf(nil, `{"Limit":%d}`, limit) }
	return []*attack{
		{name: "HTTP: idle", clients: 100, act: sends("GET /healthz HTTP/1.1\r\nHost: n1\r\n\r\n"), told: places},
		{name: "HTTP: slow headers", clients: 50, act: sends("GET /healthz HTT"), told: places},
		{name: "HTTP: slow bodies", clients: 40, act: sends("POST /v1/acquire HTTP/1.1\r\nHost: n1\r\nContent-Length: 8000000\r\n\r\n" + large[:1<<20]), told: memory},
		{name: "HTTP: queued acquires", clients: 80, act: sends(post(`{"key":"tenant-1","owner":"greedy","request_id":"q","ttl_ms":1000,"wait_ms":3600000}`)), told: waiting},
		{name: "HTTP: watches", clients: 80, act: sends("GET /v1/watch HTTP/1.1\r\nHost: n1\r\n\r\n"), told: waiting},
		{name: "HTTP: too many bytes", clients: 3, act: sends(post(strings.Repeat(" ", httpapi.MaxBody+1))), told: "must be at most 8388608 bytes"},
		{name: "HTTP: too many items", clients: 3, act: sends(post(items(httpapi.MaxItems+1, "{}"))), told: "an array of at most 100000 items"},
		{name: "HTTP: millions of items", clients: 3, act: sends(post(items(2_000_000, "{}"))), told: memory},
		{name: "HTTP: large items", clients: 8, act: sends(post(large)), told: memory},
		{name: "HTTP: listings", clients: 60, act: sends(get("/v1/leases?limit=1000&cursor=a")), told: memory},
		{name: "HTTP: hasty listings", clients: 20, act: sends(get("/v1/leases?limit=50&owner=x&cursor=a", "Tenure-Timeout-Ms: 1"))},
		{name: "HTTP: too long listings", clients: 3, act: sends(get("/v1/leases?limit=1001")), told: page},
		{name: "garbage", clients: 10, act: sends("\x16\x03\x01 what is this")},
		{name: "frames: idle", clients: 100, act: greets("")},
		{name: "frames: queued acquires", clients: 350, act: asks(1, wire.OpLease, acquires(1, time.Hour)), told: "256 client connections"},
		{name: "frames: too many bytes", clients: 3, act: sends(hello + "\x00\x90\x00\x00\x01\x01\x01\x00" + strings.Repeat("x", 9<<20)), told: "at most 8454157"},
		{name: "frames: announced bytes", clients: 20, act: greets("\x00\x7f\xff\xff\x01\x01\x01\x00" + strings.Repeat("x", 1<<20))},
		{name: "frames: too many items", clients: 3, act: asks(1, wire.OpLease, acquires(fsm.MaxCommands, 0)), told: memory},
		{name: "frames: listings", clients: 5, act: asks(2000, wire.OpList, list(1000)), told: memory},
		{name: "frames: watches", clients: 20, act: follows(20), told: "different sets of keys at this node"},
		{name: "frames: watches that nobody reads", clients: 5, act: leaves(1000)},
		{name: "frames: items in few bytes", clients: 40, act: asks(20, wire.OpLease, few), told: "only a leader"},
		{name: "frames: too long listings", clients: 3, act: asks(1, wire.OpList, list(1001)), told: page},
		{name: "frames: requests without readers", clients: 20, act: greets(string(reads))},
	}
}

func get(path string, header ...string) string {
	return fmt.Sprintf("GET %s HTTP/1.1\r\n%s\r\n\r\n", path, strings.Join(append(header, "Host: n1", "Connection: close"), "\r\n"))
}

// post returns a request to acquire.
func post(body string) string {
	return fmt.Sprintf("POST /v1/acquire HTTP/1.1\r\nHost: n1\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%s", len(body), body)
}

// silent reports whether the node has yet to say what it must.
func (a *attack) silent() bool {
	select {
	case <-a.word:
		return false
	default:
		return a.told != ""
	}
}

// start has the clients attack a node until ctx ends.
func (a *attack) start(ctx context.Context, running *sync.WaitGroup, addr string) {
	a.word = make(chan struct{})
	hear := func(said string) {
		if a.told != "" && strings.Contains(said, a.told) {
			a.once.Do(func() { close(a.word) })
		}
	}
	for range a.clients {
		running.Go(func() {
			for ctx.Err() == nil {
				if conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", addr); err == nil {
					stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
					a.act(ctx, conn, hear)
					stop()
					_ = conn.Close()
				}
				pause := time.NewTimer(time.Duration(200+rand.IntN(400)) * time.Millisecond)
				select {
				case <-pause.C:
				case <-ctx.Done():
				}
			}
		})
	}
}

// sends is a client that sends a text and hears what comes.
func sends(text string) act {
	return func(_ context.Context, conn net.Conn, hear func(string)) {
		sent := make(chan struct{})
		go func() {
			defer close(sent)
			_, _ = io.WriteString(conn, text) // may be refused meanwhile
		}()
		said := make([]byte, 4<<10)
		for {
			n, err := conn.Read(said)
			hear(string(said[:n]))
			if err != nil {
				break
			}
		}
		_ = conn.Close()
		<-sent
	}
}

// greets is a client of the framed protocol that sends a text and hears nothing.
func greets(text string) act {
	return func(ctx context.Context, conn net.Conn, _ func(string)) {
		_, err := wire.Greet(ctx, conn, wire.Hello{Purpose: wire.PurposeAPI})
		if err != nil {
			return
		}
		_, _ = io.WriteString(conn, text)
		for err == nil { // a ping now and then, to stay
			_, err = io.WriteString(conn, "\x00\x00\x00\x01\x04")
			time.Sleep(500 * time.Millisecond)
		}
	}
}

// asks is a client of the framed protocol that makes so many calls at a time.
func asks(n int, op byte, request []byte) act {
	return func(ctx context.Context, conn net.Conn, hear func(string)) {
		if _, err := wire.Greet(ctx, conn, wire.Hello{Purpose: wire.PurposeAPI}); err != nil {
			hear(err.Error())
			return
		}
		c := wire.NewConn(conn, wire.Config{})
		defer c.Close()
		var calling sync.WaitGroup
		for range n {
			calling.Go(func() {
				answer, err := c.Call(ctx, op, 0, request)
				if err == nil {
					err = wire.DecodeAnswer(answer, nil)
				}
				if err != nil {
					hear(err.Error())
				}
			})
		}
		calling.Wait()
	}
}

// follows is a client of the framed protocol that watches for expiries, so many times at once and
// each time something else.
func follows(n int) act {
	return func(ctx context.Context, conn net.Conn, hear func(string)) {
		if _, err := wire.Greet(ctx, conn, wire.Hello{Purpose: wire.PurposeAPI}); err != nil {
			hear(err.Error())
			return
		}
		c := wire.NewConn(conn, wire.Config{})
		defer c.Close()
		var following sync.WaitGroup
		for range n {
			ask := wire.Follow{Options: tenure.WatchOptions{Expiry: "tenant-", Resume: true, After: rand.Uint64N(1 << 40)}}
			following.Go(func() {
				for {
					err := c.AskFor(ctx, wire.OpFollow, 0, ask, func(p []byte) error {
						news, err := wire.DecodeFollowed(p)
						ask.ID, ask.Next = news.ID, news.Next
						return err
					})
					if err != nil {
						hear(err.Error())
						return
					}
				}
			})
		}
		following.Wait()
	}
}

// leaves is a client of the framed protocol that begins so many watches of what has changed
// since long ago, and asks for none of it.
func leaves(n int) act {
	return func(ctx context.Context, conn net.Conn, hear func(string)) {
		if _, err := wire.Greet(ctx, conn, wire.Hello{Purpose: wire.PurposeAPI}); err != nil {
			hear(err.Error())
			return
		}
		c := wire.NewConn(conn, wire.Config{})
		defer c.Close()
		newest := uint64(0)
		var o tenure.WatchOptions // the first says how far the log is
		for range n {
			err := c.AskFor(ctx, wire.OpFollow, 0, wire.Follow{Options: o}, func(p []byte) error {
				begun, err := wire.DecodeFollowed(p)
				newest = max(newest, begun.Seen)
				return err
			})
			if err != nil {
				hear(err.Error())
				return
			}
			o = tenure.WatchOptions{Prefix: "tenant-"[:rand.IntN(8)], Resume: true, After: rand.Uint64N(newest + 1)}
		}
	}
}
