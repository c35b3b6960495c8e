package node_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/client"
	"example.com/tenure/fsm"
	"example.com/tenure/internal/longtest"
	"example.com/tenure/internal/route"
	"example.com/tenure/internal/wire"
	"example.com/tenure/node"
)

func TestMalformedConfigIsRefused(t *testing.T) {
	good := func() node.Config {
		return node.Config{ID: "n1", Listen: "127.0.0.1:0", Storage: node.MemoryStorage(),
			Peers: []node.Peer{{ID: "n1", Addr: "127.0.0.1:7400"}, {ID: "n2", Addr: "127.0.0.1:7401"}}}
	}
	tests := []struct {
		name   string
		change func(*node.Config)
		field  string
		says   string
	}{
		{"no id", func(c *node.Config) { c.ID = "" }, "id", "1 to 64"},
		{"id with a slash", func(c *node.Config) { c.ID = "a/b" }, "id", "a/b"},
		{"long id", func(c *node.Config) { c.ID = strings.Repeat("x", 65) }, "id", "64"},
		{"no listen", func(c *node.Config) { c.Listen = "" }, "listen", "HOST:PORT"},
		{"listen everywhere, and say nowhere where", func(c *node.Config) { c.Listen, c.Peers, c.Join = ":7400", nil, "127.0.0.1:7401" }, "advertise", `""`},
		{"advertise nothing one can reach", func(c *node.Config) { c.Advertise = "0.0.0.0:7400" }, "advertise", "0.0.0.0:7400"},
		{"no data", func(c *node.Config) { c.Storage = nil }, "dir", "directory"},
		{"neither peers nor join", func(c *node.Config) { c.Peers = nil }, "peers", "join"},
		{"peers and join", func(c *node.Config) { c.Join = "127.0.0.1:1" }, "join", "either"},
		{"a first member without a vote", func(c *node.Config) { c.Nonvoter = true }, "nonvoter", "vote"},
		{"one id twice", func(c *node.Config) { c.Peers[1].ID = "n1" }, "peers", "repeated"},
		{"one address twice", func(c *node.Config) { c.Peers[1].Addr = c.Peers[0].Addr }, "peers", "repeated"},
		{"peer without a port", func(c *node.Config) { c.Peers[1].Addr = "localhost" }, "peers", "HOST:PORT"},
		{"largest TTL too long", func(c *node.Config) { c.LargestTTL = 25 * time.Hour }, "largest_ttl", "24h"},
		{"largest TTL negative", func(c *node.Config) { c.LargestTTL = -1 }, "largest_ttl", "100ms"},
		{"election timeout too short", func(c *node.Config) { c.ElectionTimeout = time.Millisecond }, "election_timeout", "50ms"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			cfg := good()
			test.change(&cfg)
			n, err := node.Open(context.Background(), cfg)
			if err == nil {
				n.Close()
			}
			var invalid *tenure.InvalidError
			if !errors.As(err, &invalid) || invalid.Field != test.field || !strings.Contains(err.Error(), test.says) {
				t.Errorf("got %v, want an invalid %s that says %q", err, test.field, test.says)
			}
		})
	}
}

func TestInvalidCommandsAreRefusedAndSpoilNothing(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := newCluster(t, 1)
		ctx := within(t, 20*time.Second)
		n := c.leader()
		synctest.Wait() // A node that has just become ready still commits entries, each of which changes the checksum.
		before := n.Status()
		ask := func(key, owner, id string, ttl, wait time.Duration) error {
			_, err := acquire(ctx, n, key, owner, id, ttl, wait)
			return err
		}
		for name, test := range map[string]struct {
			err   error
			field string
		}{
			"empty key":           {ask("", "o", "1", time.Second, 0), "key"},
			"long key":            {ask(strings.Repeat("k", 513), "o", "1", time.Second, 0), "key"},
			"key not UTF-8":       {ask("\xff", "o", "1", time.Second, 0), "key"},
			"key with a newline":  {ask("a\nb", "o", "1", time.Second, 0), "key"},
			"empty owner":         {ask("k", "", "1", time.Second, 0), "owner"},
			"long owner":          {ask("k", strings.Repeat("o", 257), "1", time.Second, 0), "owner"},
			"empty request id":    {ask("k", "o", "", time.Second, 0), "request_id"},
			"TTL 0":               {ask("k", "o", "1", 0, 0), "ttl"},
			"negative TTL":        {ask("k", "o", "1", -time.Second, 0), "ttl"},
			"TTL too small":       {ask("k", "o", "1", 99*time.Millisecond, 0), "ttl"},
			"TTL with a fraction": {ask("k", "o", "1", time.Second+time.Microsecond, 0), "ttl"},
			"TTL above largest":   {ask("k", "o", "1", tenure.DefaultLargestTTL+time.Millisecond, 0), "ttl"},
			"TTL overflowing":     {ask("k", "o", "1", 1<<62, 0), "ttl"},
			"negative wait":       {ask("k", "o", "1", time.Second, -1), "wait"},
			"wait too long":       {ask("k", "o", "1", time.Second, 25*time.Hour), "wait"},
			"epoch 0 renewed":     {second(renew(ctx, n, "k", "o", 0, time.Second)), "epoch"},
			"epoch 0 released":    {release(ctx, n, "k", "o", 0), "epoch"},
			"released to nobody":  {releaseTo(ctx, n, "k", "o", 1, tenure.Successor{TTL: time.Second}).Err, "owner"},
			"no successor's id":   {releaseTo(ctx, n, "k", "o", 1, tenure.Successor{Owner: "p", TTL: time.Second}).Err, "request_id"},
			"no successor's TTL":  {releaseTo(ctx, n, "k", "o", 1, tenure.Successor{Owner: "p", RequestID: "1"}).Err, "ttl"},
			"largest TTL below 0": {n.Configure(ctx, tenure.ClusterChange{LargestTTL: -time.Millisecond}), "largest_ttl"},
		} {
			var invalid *tenure.InvalidError
			if !errors.As(test.err, &invalid) || invalid.Field != test.field {
				t.Errorf("%s: %v, want invalid %s", name, test.err, test.field)
			}
		}
		if after := n.Status(); after.Checksum != before.Checksum {
			t.Error("refused commands changed the state")
		}
		results := n.Acquire(ctx, tenure.AcquireRequest{Owner: "o", Asks: []tenure.Ask{
			{Key: "good", RequestID: "1", TTL: time.Second}, {Key: "", RequestID: "1", TTL: time.Second}, {Key: "too", RequestID: "1", TTL: time.Second}}})
		if results[0].Err != nil || !errors.Is(results[1].Err, tenure.ErrInvalid) || results[2].Err != nil {
			t.Errorf("a batch with one invalid key got %+v", results)
		}
	})
}

// A release that also forgets is refused whole, by a node and by a client: an
// ending that names its tenure twice forgets nothing.
func TestInvalidReleaseDoesNotForget(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := newCluster(t, 1)
		ctx := within(t, 20*time.Second)
		n := c.leader()
		client, err := client.Dial(client.Config{Network: loopback(t), Addrs: []string{n.Addr()}})
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		g, err := acquire(ctx, n, "k", "o", "1", time.Minute, 0)
		if err != nil {
			t.Fatal(err)
		}
		for name, s := range map[string]tenure.Store{"node": n, "client": client} {
			r := s.Release(ctx, tenure.ReleaseRequest{Owner: "o", Forget: true, Endings: []tenure.Ending{{Key: "k", Epoch: g.Record.Epoch, RequestID: "1"}}})[0]
			var invalid *tenure.InvalidError
			if !errors.As(r.Err, &invalid) || invalid.Field != "request_id" || invalid.Key != "k" {
				t.Errorf("%s: %+v, want an invalid request_id", name, r)
			}
		}
		if v, err := n.Get(ctx, "k"); err != nil || v.Record != g.Record {
			t.Errorf("the key is %+v, %v; it was %+v", v, err, g.Record)
		}
	})
}

func second[T any](_ T, err error) error { return err }

func TestAnotherNodesDataIsRefused(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	c.nodes["n1"].Close()
	cfg := c.config("n1")
	cfg.ID, cfg.Peers = "n2", []node.Peer{{ID: "n2", Addr: cfg.Listen}}
	_, err := node.Open(context.Background(), cfg)
	if err == nil || !strings.Contains(err.Error(), `"n1"`) || !strings.Contains(err.Error(), `"n2"`) {
		t.Errorf("opening the data of n1 as n2: %v", err)
	}
	if _, err := node.Open(context.Background(), c.config("n1")); err != nil {
		t.Errorf("its own node can't open it any more: %v", err)
	}
}

func TestBusyPortAndBusyFolderAreRefused(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	cfg := c.config("n1")
	cfg.Dir = t.TempDir()
	if _, err := node.Open(context.Background(), cfg); err == nil || !strings.Contains(err.Error(), cfg.Listen) {
		t.Errorf("on a busy port: %v, want an error with %s", err, cfg.Listen)
	}
	cfg = c.config("n1")
	cfg.Listen = "127.0.0.1:0"
	if _, err := node.Open(context.Background(), cfg); err == nil || !strings.Contains(err.Error(), cfg.Dir) {
		t.Errorf("in a busy folder: %v, want an error with %s", err, cfg.Dir)
	}
}

// Votes that were cut short, or are something else, are refused, and left as they
// are.
func TestDamagedDataIsRefused(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	ctx := within(t, 20*time.Second)
	for _, key := range []string{"a", "b", "c"} {
		if _, err := acquire(ctx, c.leader(), key, "o", "1", time.Minute, 0); err != nil {
			t.Fatal(err)
		}
	}
	c.nodes["n1"].Close()
	whole, err := os.ReadFile(filepath.Join(c.dirs["n1"], "votes.db"))
	if err != nil {
		t.Fatal(err)
	}
	for name, data := range map[string][]byte{
		"empty": {}, "a quarter": whole[:len(whole)/4], "its last byte cut off": whole[:len(whole)-1], "not bolt": bytes.Repeat([]byte("x"), len(whole)),
	} {
		cfg := c.config("n1")
		cfg.Dir = t.TempDir()
		votes := filepath.Join(cfg.Dir, "votes.db")
		if err := errors.Join(os.CopyFS(cfg.Dir, os.DirFS(c.dirs["n1"])), os.WriteFile(votes, data, 0o600)); err != nil {
			t.Fatal(err)
		}
		n, err := node.Open(ctx, cfg)
		if err == nil { // what was cut off held nothing: then all must be there
			for _, key := range []string{"a", "b", "c"} {
				if v, err := n.Get(ctx, key); err != nil || !v.Record.Held {
					t.Errorf("%s: opened, and %s is %+v, %v", name, key, v, err)
				}
			}
			n.Close()
			continue
		}
		if !strings.Contains(err.Error(), votes) {
			t.Errorf("%s: %v, want an error that names %s", name, err, votes)
		}
		if after, _ := os.ReadFile(votes); !bytes.Equal(after, data) {
			t.Errorf("%s: the file was changed", name)
		}
	}
	c.open("n1")
	c.ready()
}

// A node of another cluster is refused, and stays one of its own.
func TestOtherClusterIsRefused(t *testing.T) {
	t.Parallel()
	one, two := newCluster(t, 1), newCluster(t, 1)
	err := one.leader().Join(within(t, 10*time.Second), "n1", two.peers[0].Addr, false)
	if err == nil {
		t.Fatal("a node of another cluster was let in")
	}
	one.ready()
	two.ready()
}

// A batch beyond the bounds of one request and of one entry is answered whole,
// through a follower and a client, too.
func TestLargeBatches(t *testing.T) {
	longtest.Require(t)
	t.Parallel()
	// On a busy machine the batch must not cost the leader its leadership, since
	// a release is not sent again once it may have been applied.
	c := newClusterWith(t, 3, func(cfg *node.Config) { cfg.ElectionTimeout = 2 * time.Second })
	ctx := within(t, 60*time.Second)
	client, err := client.Dial(client.Config{Addrs: []string{c.others(c.leader())[0].Addr()}})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	if err := c.leader().Configure(ctx, tenure.ClusterChange{StoresKnown: true}); err != nil { // so that a forget drops the record
		t.Fatal(err)
	}
	const keys = 20000
	ask := tenure.AcquireRequest{Owner: "o"}
	for i := range keys {
		ask.Asks = append(ask.Asks, tenure.Ask{Key: fmt.Sprint("k", i), RequestID: "1", TTL: time.Minute})
	}
	var give tenure.ReleaseRequest
	for i, r := range client.Acquire(ctx, ask) {
		if r.Err != nil || r.Grant.Record.Key != ask.Asks[i].Key {
			t.Fatalf("acquire %d: %+v", i, r)
		}
		give.Endings = append(give.Endings, tenure.Ending{Key: r.Grant.Record.Key, Epoch: r.Grant.Record.Epoch})
	}
	give.Owner, give.Forget = "o", true
	for i, r := range client.Release(ctx, give) {
		if r.Err != nil {
			t.Fatalf("release %d: %v", i, r.Err)
		}
	}
	if s := c.leader().Status(); s.Records != 0 {
		t.Errorf("%d records are left of keys that were forgotten", s.Records)
	}
}

// The HTTP API is on the same port, and any node answers.
func TestHTTPOnAnyNode(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	follower := c.others(c.leader())[0]
	base := "http://" + follower.Addr()
	post := func(path, body string) (int, string) {
		resp, err := http.Post(base+path, "application/json", bytes.NewBufferString(body))
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		text, _ := io.ReadAll(resp.Body)
		return resp.StatusCode, string(text)
	}
	g, err := acquire(within(t, 20*time.Second), follower, "t1", "a", "1", time.Minute, 0)
	if err != nil {
		t.Fatal(err)
	}
	epoch := fmt.Sprint(g.Record.Epoch)
	for _, step := range []struct {
		path, body string
		status     int
		says       string
	}{
		{"/v1/acquire", `{"key":"t1","owner":"a","request_id":"1","ttl_ms":60000}`, 200, `"epoch":` + epoch},
		{"/v1/acquire", `{"key":"t1","owner":"b","request_id":"1","ttl_ms":60000}`, 409, `"error":"held"`},
		{"/v1/renew", `{"owner":"a","ttl_ms":60000,"tenures":[{"key":"t1","epoch":` + epoch + `},{"key":"t2","epoch":9}]}`, 200, `"error":"lost"`},
		{"/v1/forget", `{"key":"t1","owner":"a","epoch":` + epoch + `}`, 200, `"forgotten_at_epoch":` + epoch},
		{"/v1/release", `{"owner":"a","tenures":[{"key":"t1","epoch":` + epoch + `}]}`, 200, `"held":false`},
		{"/v1/acquire", `{"key":"","owner":"a","request_id":"1","ttl_ms":60000}`, 400, `512`},
	} {
		if status, text := post(step.path, step.body); status != step.status || !strings.Contains(text, step.says) {
			t.Errorf("POST %s %s: %d %s, want %d with %s", step.path, step.body, status, text, step.status, step.says)
		}
	}
	client := &http.Client{Timeout: 10 * time.Second}
	for path, says := range map[string]string{"/v1/leases/t1": `"held":false`, "/v1/status": `"leader":"n`, "/v1/members": "n3", "/healthz": "", "/readyz": ""} {
		resp, err := client.Get(base + path)
		if err != nil {
			t.Fatal(err)
		}
		text, _ := io.ReadAll(resp.Body)
		resp.Body.Close()
		if resp.StatusCode != 200 || !strings.Contains(string(text), says) {
			t.Errorf("GET %s: %d %s, want 200 with %s", path, resp.StatusCode, text, says)
		}
	}
}

// A node tells its figures at /metrics, without a name of a key or an owner.
func TestMetrics(t *testing.T) {
	t.Parallel()
	c := newClusterWith(t, 3, func(cfg *node.Config) { cfg.ElectionTimeout = 2 * time.Second }) // one leads throughout
	ctx := within(t, time.Minute)
	if _, err := acquire(ctx, c.leader(), "secret-key", "secret-owner", "1", time.Second, 0); err != nil {
		t.Fatal(err)
	}
	want := []string{
		`tenure_ready 1`, `tenure_is_leader 1`, `tenure_voter 1`, `tenure_keys 1`, `tenure_keys_held 1`, `tenure_has_leader 1`,
		`tenure_commands_total\{kind="acquire",result="granted"\} 1`, `tenure_takeovers_total 0`, `tenure_leader_changes_total [1-9]`,
		`tenure_commit_seconds_count [1-9]`, `tenure_disk_write_seconds_sum [0-9.e-]+`,
		`tenure_peer_reachable\{peer="n[123]"\} 1\ntenure_peer_reachable\{peer="n[123]"\} 1`,
		`tenure_peer_round_trip_seconds_count\{peer="n[123]"\} [1-9]`,
	}
	leader, text := c.leader(), ""
	for { // peers are asked once a second
		text = metricsOf(t, leader.Addr())
		missing := ""
		for _, line := range want {
			if !regexp.MustCompile(`(?m)^` + line + `$`).MatchString(text) {
				missing = line
			}
		}
		if missing == "" {
			break
		}
		if ctx.Err() != nil {
			t.Fatalf("no line %s in\n%s", missing, text)
		}
		time.Sleep(50 * time.Millisecond)
	}
	if strings.Contains(text, "secret") {
		t.Errorf("keys or owners are told:\n%s", text)
	}
}

func metricsOf(t *testing.T, addr string) string {
	t.Helper()
	answer, err := http.Get("http://" + addr + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	if err != nil || answer.StatusCode != http.StatusOK {
		t.Fatalf("%s: %v\n%s", answer.Status, err, text)
	}
	return string(text)
}

// Clients that take all the memory that there is for requests take none from one
// that has leases to renew: neither while it is connected, nor after it lost its
// connection.
func TestRenewalsHaveMemoryOfTheirOwn(t *testing.T) {
	const leases = 500 // in one request, which takes more than every client has
	ctx := within(t, time.Minute)
	leader := newCluster(t, 1).leader()
	ask := tenure.AcquireRequest{Owner: "modest"}
	for i := range leases {
		ask.Asks = append(ask.Asks, tenure.Ask{Key: fmt.Sprint(i), RequestID: "1", TTL: time.Minute})
	}
	var renewals []fsm.Command
	for _, result := range leader.Acquire(ctx, ask) {
		if result.Err != nil {
			t.Fatal(result.Err)
		}
		r := result.Grant.Record
		renewals = append(renewals, fsm.Command{Kind: fsm.Renew, Key: r.Key, Owner: r.Owner, Epoch: r.Epoch, TTL: time.Minute})
	}
	dial := func() net.Conn {
		conn, err := net.Dial("tcp", leader.Addr())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		if _, err := wire.Greet(ctx, conn, wire.Hello{Purpose: wire.PurposeAPI}); err != nil {
			t.Fatal(err)
		}
		return conn
	}
	client := func() *wire.Conn {
		conn := wire.NewConn(dial(), wire.Config{})
		t.Cleanup(func() { conn.Close() })
		return conn
	}
	send := func(conn *wire.Conn, commands []fsm.Command) error { // once
		return route.Remote{Conn: conn, Flags: wire.FlagForwarded}.Lease(ctx, route.Batch{Commands: commands})[0].Err
	}
	connected := client()
	if err := send(connected, renewals); err != nil {
		t.Fatal(err)
	}
	ask.Owner = "greedy"
	others, _ := fsm.Acquires(ask)
	for greedy := client(); ; time.Sleep(50 * time.Millisecond) { // until all is taken: the node reads them in any order
		for size := 8 << 20; size > 64<<10; size /= 2 { // announced, and never sent
			for range 3 {
				if _, err := dial().Write(binary.BigEndian.AppendUint32(nil, uint32(size))); err != nil {
					t.Fatal(err)
				}
			}
		}
		err := send(greedy, others)
		if err != nil && strings.Contains(err.Error(), "KiB together") {
			break
		}
		if ctx.Err() != nil {
			t.Fatalf("there still is memory: %v", err)
		}
	}
	for name, conn := range map[string]*wire.Conn{"connected": connected, "back": client()} {
		if err := send(conn, renewals); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// Who asks for listings without end keeps nobody from reading a key.
func TestListingsHoldUpNoOtherRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const listings = 1500
		ctx := within(t, time.Minute)
		c := newVirtualCluster(t, 1, nil)
		leader := c.leader()
		dial := func(host string) *client.Client {
			conn, err := client.Dial(client.Config{Addrs: []string{leader.Addr()}, Network: c.net.Host(host)})
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { conn.Close() })
			return conn
		}
		greedy, modest := dial("greedy"), dial("modest")
		release := leader.OccupyListings()
		var done atomic.Int64
		var asked sync.WaitGroup
		for range listings {
			asked.Go(func() {
				if _, err := greedy.List(ctx, tenure.Listing{Limit: 1}); err != nil {
					t.Error(err)
				}
				done.Add(1)
			})
		}
		time.Sleep(100 * time.Millisecond)
		if _, err := modest.Get(within(t, 100*time.Millisecond), "k"); err != nil || done.Load() != 0 {
			t.Errorf("a read while all listings should wait: %v, and %d listings were done", err, done.Load())
		}
		release()
		asked.Wait()
	})
}
