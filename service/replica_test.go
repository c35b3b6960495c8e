package service

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"example.com/tenure"
	"example.com/tenure/auth"
	"example.com/tenure/client"
	"example.com/tenure/durable"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/internal/launch"
	"example.com/tenure/internal/longtest"
	"example.com/tenure/internal/member"
	"example.com/tenure/node"
)

func TestMain(m *testing.M) {
	longtest.Overlap(8)
	longtest.RelaxGC()
	m.Run()
}

// A site is the shared configuration of a test's replicas.
type site struct {
	*testing.T
	dir   string
	peers []node.Peer
}

func newSite(t *testing.T, voters int) *site {
	if testing.Short() {
		t.Skip("starts a cluster")
	}
	t.Parallel()
	s := &site{T: t, dir: t.TempDir()}
	for i := range voters {
		s.peers = append(s.peers, node.Peer{ID: fmt.Sprint("r", i+1), Addr: freeport.For(t)})
	}
	return s
}

// A tally counts the records of its log.
type tally struct {
	log   *durable.Log
	count atomic.Int64
}

// A process is a replica that runs in the test's process.
type process struct {
	*site
	options Options
	log     logBuffer
	signal  context.CancelFunc
	exited  chan struct{}
	err     error // valid after exited
	serving chan struct{}
	replica *Replica // valid after serving, as are the next two
	fleet   *fleet.Fleet[*tally]
	migrate migration

	maxOpen   int
	transport http.RoundTripper
	onOpen    func(tenant string)
	onClose   func()
}

type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (b *logBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *logBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

func (s *site) start(id string, changes ...func(*process)) *process {
	p := &process{site: s, exited: make(chan struct{}), serving: make(chan struct{}), onOpen: func(string) {}, onClose: func() {}}
	p.options = Options{
		ID: id, HTTP: freeport.For(s), Admin: freeport.For(s), Peers: s.peers,
		Data: filepath.Join(s.dir, id), Store: filepath.Join(s.dir, "store"),
		Logger: hclog.New(&hclog.LoggerOptions{Output: &p.log}),
	}
	for _, change := range changes {
		change(p)
	}
	ctx, cancel := context.WithCancel(s.Context())
	p.signal = cancel
	go func() {
		defer close(p.exited)
		p.err = p.run(ctx)
	}()
	s.Cleanup(func() {
		<-p.exited
		if s.Failed() {
			s.Logf("%s exited with %v:\n%s", id, p.err, &p.log)
		}
	})
	return p
}

func (p *process) run(ctx context.Context) (err error) {
	if p.replica, err = Start(ctx, "tally", &p.options); err != nil {
		return err
	}
	defer p.replica.Close()
	p.fleet, err = Join(ctx, p.replica, fleet.Config[*tally]{
		Tenants: fleet.OnDemand(fleet.Demand{MaxOpen: p.maxOpen}), Transport: p.transport,
		Open: func(ctx context.Context, tenant string, lease *holder.Lease) (t *tally, err error) {
			p.onOpen(tenant)
			t = new(tally)
			t.log, err = p.replica.Store().Open(ctx, tenant, lease, durable.Options{
				Create: true, Apply: func(uint64, []byte) error { t.count.Add(1); return nil },
			})
			return t, err
		},
		Close: func(t *tally) error { p.onClose(); return t.log.Close() },
	})
	if err != nil {
		return err
	}
	p.migrate = registerMigration(p.fleet)
	mux := http.NewServeMux()
	mux.Handle("POST /{tenant}", p.fleet.Handle(fleet.PathValue("tenant"), func(w http.ResponseWriter, r *http.Request, t *tally) error {
		_, err := t.log.Append(r.Context(), []byte("+"))
		fmt.Fprint(w, t.count.Load())
		return err
	}))
	mux.Handle("GET /{tenant}/echo", p.fleet.Handle(fleet.PathValue("tenant"), echo))
	close(p.serving)
	return p.replica.Serve(ctx, mux)
}

// ready starts replicas concurrently, and waits until they are ready.
func (s *site) ready(ids []string, changes ...func(*process)) (all []*process) {
	for _, id := range ids {
		all = append(all, s.start(id, changes...))
	}
	for _, p := range all {
		p.awaitReady()
	}
	return all
}

func (s *site) await(what string, done func() bool) {
	s.Helper()
	for deadline := time.Now().Add(time.Minute); !done(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			s.Fatalf("timed out waiting for %s", what)
		}
	}
}

// fetch returns status 0 if there is no response.
func fetch(method, addr, path string) (status int, body string) {
	req, _ := http.NewRequest(method, "http://"+addr+path, nil)
	req.Close = true
	response, err := http.DefaultClient.Do(req)
	if err != nil {
		return 0, err.Error()
	}
	defer response.Body.Close()
	text, _ := io.ReadAll(response.Body)
	return response.StatusCode, string(text)
}

func (p *process) awaitAdmin(path string, status int, text string) {
	p.Helper()
	p.await(fmt.Sprintf("%d %q from %s of %s", status, text, path, p.options.ID), func() bool {
		got, body := fetch("GET", p.options.Admin, path)
		return got == status && strings.Contains(body, text)
	})
}

func (p *process) awaitReady() {
	p.Helper()
	p.awaitAdmin("/readyz", http.StatusOK, "ready")
	<-p.serving
}

func (p *process) awaitLog(text string) {
	p.Helper()
	p.await(fmt.Sprintf("%q in the log of %s", text, p.options.ID), func() bool { return strings.Contains(p.log.String(), text) })
}

func (p *process) wait() error {
	p.Helper()
	select {
	case <-p.exited:
	case <-time.After(time.Minute):
		p.Fatalf("%s did not exit", p.options.ID)
	}
	return p.err
}

func (p *process) stop() error { p.signal(); return p.wait() }

// count increments 12 tenants through p, and expects each to reach want.
func (p *process) count(want int) {
	p.Helper()
	for i := range 12 {
		if status, body := fetch("POST", p.options.HTTP, fmt.Sprint("/t", i)); status != http.StatusOK || body != fmt.Sprint(want) {
			p.Fatalf("t%d through %s: %d %s, want %d", i, p.options.ID, status, body, want)
		}
	}
}

// own opens a further tenant on p, and returns its name.
func (p *process) own() string {
	for i := 0; ; i++ {
		name := fmt.Sprint(p.options.ID, "-", i)
		if err := p.fleet.Do(p.Context(), name, func(context.Context, *tally) error { return nil }); !errors.As(err, new(*fleet.ElsewhereError)) {
			must(p, err)
			return name
		}
	}
}

func (s *site) dial() *client.Client {
	c, err := client.Dial(client.Config{Addrs: (&Options{Peers: s.peers}).nodeAddrs()})
	must(s, err)
	s.Cleanup(func() { c.Close() })
	return c
}

func TestVotersAndAClient(t *testing.T) {
	s := newSite(t, 3)
	certs := certificates(t, auth.DefaultNodeName, "lease")
	withTLS := func(name string) func(*process) {
		o, err := parse(certs[name]...)
		must(t, err)
		return func(p *process) { p.options.TLSCert, p.options.TLSKey, p.options.TLSCA = o.TLSCert, o.TLSKey, o.TLSCA }
	}
	extra := s.start("r4", withTLS("lease"))
	extra.awaitAdmin("/readyz", http.StatusServiceUnavailable, "cluster")
	voters := s.ready([]string{"r1", "r2", "r3"}, withTLS(auth.DefaultNodeName))
	extra.awaitReady()
	extra.awaitLog("is a client")
	extra.count(1)
	voters[0].count(2)
	if changed, err := extra.migrate(t.Context(), voters[0].own(), 1); !changed || err != nil {
		t.Errorf("a typed call over TLS: %t, %v", changed, err)
	}
	members := func(p *process) []tenure.Member {
		return p.replica.member.Role.(interface{ Status() tenure.Status }).Status().Members
	}
	if got := members(voters[0]); len(got) != 3 {
		t.Errorf("the members are %v", got)
	}
	if _, err := os.Stat(extra.options.Data); !os.IsNotExist(err) {
		t.Errorf("the client has a data directory: %v", err)
	}

	must(t, voters[2].stop())
	if log := voters[2].log.String(); strings.Contains(log, "ends the quorum") {
		t.Error("the first exit was said to end the quorum")
	}
	extra.count(3)
	s.await("the exit to be noticed", func() bool {
		return !slices.ContainsFunc(members(voters[1]), func(m tenure.Member) bool { return m.ID == "r3" && m.Reachable || m.ID == "r1" && !m.Reachable })
	})
	must(t, voters[1].stop())
	voters[1].awaitLog("ends the quorum")

	// A fault that all replicas share must not empty the load balancer.
	s.await("the loss of the leader", func() bool { return voters[0].replica.member.Ready() != nil })
	for _, p := range []*process{voters[0], extra} {
		p.awaitReady()
		p.awaitAdmin("/livez", http.StatusOK, "")
	}
	s.ready([]string{"r2"}, withTLS(auth.DefaultNodeName))
}

func TestStandaloneCluster(t *testing.T) {
	s := newSite(t, 1)
	n, err := node.Open(t.Context(), node.Config{ID: "r1", Listen: s.peers[0].Addr, Peers: s.peers, Storage: node.MemoryStorage()})
	must(t, err)
	t.Cleanup(func() { n.Close() })
	all := s.ready([]string{"r1", "r2"}, func(p *process) { p.options.Peers, p.options.Cluster = nil, []string{n.Addr()} })
	all[0].count(1)
	must(t, all[0].stop())
	all[1].count(2)
	if _, err := os.Stat(all[0].options.Data); !os.IsNotExist(err) {
		t.Errorf("the client has a data directory: %v", err)
	}
}

func TestWarnings(t *testing.T) {
	for _, test := range []struct {
		voters    int
		host      string
		bootstrap string
		want      string
	}{
		{1, "localhost", "auto", ""}, {3, "a.invalid", "manual", ""}, {7, "localhost", "auto", ""},
		{2, "localhost", "auto", "even number"}, {9, "localhost", "auto", "slower"}, {3, "a.invalid", "auto", "second cluster"},
	} {
		var log logBuffer
		r := &Replica{options: Options{ID: "r0", Bootstrap: test.bootstrap, Logger: hclog.New(&hclog.LoggerOptions{Output: &log})}}
		for i := range test.voters {
			r.options.Peers = append(r.options.Peers, node.Peer{ID: fmt.Sprint("r", i), Addr: fmt.Sprint(test.host, ":", i+1)})
		}
		r.openLogs()
		cfg := r.nodeConfig()
		cfg.Logger = r.log
		launch.Service.CheckPeers(cfg)
		r.log.Flush(time.Minute)
		if got := log.String(); !strings.Contains(got, test.want) || test.want == "" && got != "" {
			t.Errorf("%+v: logged %q", test, got)
		}
	}
}

func TestManualBootstrapWaitsForInit(t *testing.T) {
	s := newSite(t, 1)
	p := s.start("r1", func(p *process) { p.options.Bootstrap = "manual" })
	p.awaitAdmin("/readyz", http.StatusServiceUnavailable, "tenure init")
	p.awaitAdmin("/livez", http.StatusOK, "")
	p.awaitAdmin("/metrics", http.StatusOK, "tenure_")
	if strings.Contains(p.log.String(), "listening: id") {
		t.Error("the replica reports that it listens before it can serve")
	}
	response, err := http.Post("http://"+s.peers[0].Addr+"/v1/init", "application/json", strings.NewReader("{}"))
	must(t, err)
	response.Body.Close()
	p.awaitReady()
	p.count(1)
}

func TestPortInUseCreatesNothing(t *testing.T) {
	s := newSite(t, 1)
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer taken.Close()
	addr := taken.Addr().String()
	for flag, change := range map[string]func(*process){
		"--http":        func(p *process) { p.options.HTTP = addr },
		"--admin":       func(p *process) { p.options.Admin = addr },
		"--node-listen": func(p *process) { p.options.NodeListen = addr },
	} {
		if err := s.start("r1", change).wait(); err == nil || !strings.Contains(err.Error(), flag) {
			t.Errorf("%s: %v", flag, err)
		}
		if created, _ := os.ReadDir(s.dir); len(created) > 0 {
			t.Fatalf("%s: created %v", flag, created)
		}
	}
}

// The voters' nodes must outlast a replica that drains slowly.
func TestAllStopTogether(t *testing.T) {
	s := newSite(t, 3)
	slow := s.start("r4", func(p *process) { p.onClose = func() { time.Sleep(2 * member.QuietPeriod) } })
	all := append(s.ready([]string{"r1", "r2", "r3"}), slow)
	slow.awaitReady()
	slow.own()
	slow.count(1)
	for _, p := range all {
		p.signal()
	}
	for _, p := range all {
		must(t, p.wait())
	}
	again := s.ready([]string{"r1", "r2", "r3"})
	status, err := fleet.ReadStatus(t.Context(), s.dial(), "tally")
	if err != nil || len(status.Replicas) != 3 || status.Tenants != 0 {
		t.Errorf("leases remain: %+v, %v", status, err)
	}
	again[0].count(2)
}

func TestFailedNodeHandsOver(t *testing.T) {
	s := newSite(t, 3)
	var full atomic.Bool
	failing := s.start("r1", func(p *process) {
		p.options.TTL = time.Minute // requests cannot wait for the leases to expire
		p.options.ConfigureNode = func(cfg *node.Config) { cfg.Dir, cfg.Storage = "", fillable{node.MemoryStorage(), &full} }
	})
	other := s.ready([]string{"r2", "r3"})[0]
	failing.awaitReady()
	other.count(1)
	name := failing.own()
	full.Store(true)
	other.own() // a write to every node's log
	if err := failing.wait(); !errors.Is(err, errDiskFull) {
		t.Errorf("exited with %v", err)
	}
	other.count(2)
	if status, body := fetch("POST", other.options.HTTP, "/"+name); status != http.StatusOK {
		t.Errorf("%s: %d %s", name, status, body)
	}
}

func TestAdminListener(t *testing.T) {
	s := newSite(t, 1)
	p := s.ready([]string{"r1"})[0]
	p.count(1)
	p.replica.AddMetrics(func(w io.Writer) error { _, err := io.WriteString(w, "own_total 1\n"); return err })
	_, text := fetch("GET", p.options.Admin, "/metrics")
	parser := expfmt.NewTextParser(model.UTF8Validation)
	if _, err := parser.TextToMetricFamilies(strings.NewReader(text)); err != nil {
		t.Error(err)
	}
	for _, prefix := range []string{"tenure_is_leader", "tenure_holder_", "tenure_fleet_", "tenure_store_", "own_total"} {
		if !strings.Contains(text, "\n"+prefix) {
			t.Errorf("/metrics has no %s", prefix)
		}
	}
	p.awaitAdmin("/debug/pprof/goroutine?debug=1", http.StatusOK, "service.serveProfile")
	p.awaitAdmin("/debug/pprof/profile?seconds=0", http.StatusOK, "\x1f\x8b")
	p.awaitAdmin("/debug/pprof/trace?seconds=-1", http.StatusBadRequest, "seconds")
	p.awaitAdmin("/debug/pprof/cmdline", http.StatusNotFound, "") // it can contain the store's password
	remote := httptest.NewRecorder()
	serveProfile(remote, httptest.NewRequest("GET", "/debug/pprof/heap", nil))
	if remote.Code != http.StatusForbidden {
		t.Errorf("a profile for another host: %d", remote.Code)
	}
	for _, path := range []string{"/metrics", "/readyz", "/debug/pprof/heap"} {
		if status, _ := fetch("GET", p.options.HTTP, path); status == http.StatusOK {
			t.Errorf("%s is public", path)
		}
	}
}

func TestShutdownDelay(t *testing.T) {
	s := newSite(t, 1)
	s.ready([]string{"r1"})
	p := s.ready([]string{"r2"}, func(p *process) { p.options.ShutdownDelay = 3 * time.Second })[0]
	name := p.own()
	p.signal()
	p.awaitAdmin("/readyz", http.StatusServiceUnavailable, "shutting down")
	for _, tenant := range []string{name, "t0", "t1", "t2", "t3"} {
		response, err := http.Post("http://"+p.options.HTTP+"/"+tenant, "", nil)
		must(t, err)
		response.Body.Close()
		if response.StatusCode != http.StatusOK || !response.Close {
			t.Errorf("%s during the delay: %s, closes the connection: %t", tenant, response.Status, response.Close)
		}
	}
	if owner, _ := p.fleet.Owner(name); !owner.Here {
		t.Error("the drain began during the delay")
	}
	must(t, p.wait())
}

func TestShutdownTimeout(t *testing.T) {
	s := newSite(t, 1)
	hung := make(chan struct{})
	p := s.ready([]string{"r1"}, func(p *process) {
		p.options.ShutdownTimeout, p.onClose = time.Second, func() { <-hung }
	})[0]
	defer func() { close(hung); p.replica.close() }()
	p.own()
	defer func(start time.Time) {
		if p.replica.member.Err() != nil {
			t.Errorf("the exit waited %v for the replica to close", time.Since(start))
		}
	}(time.Now())
	if err := p.stop(); err == nil || !strings.Contains(err.Error(), "--shutdown-timeout 1s") {
		t.Errorf("exited with %v", err)
	}
}

var errDiskFull = errors.New("no space left on device")

// fillable is a node's storage whose log can run out of space.
type fillable struct {
	node.Storage
	full *atomic.Bool
}

func (f fillable) Open() (node.Stores, error) {
	stores, err := f.Storage.Open()
	stores.Log = fillableLog{stores.Log, f.full}
	return stores, err
}

type fillableLog struct {
	raft.LogStore
	full *atomic.Bool
}

func (l fillableLog) StoreLogs(logs []*raft.Log) error {
	if l.full.Load() {
		return errDiskFull
	}
	return l.LogStore.StoreLogs(logs)
}
