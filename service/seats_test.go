package service

import (
	"context"
	"flag"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/durable"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/logqueue"
	"example.com/tenure/internal/wire/wiretest"
	"example.com/tenure/node"
)

func parseAndResolve(t *testing.T, line string) (Options, error) {
	var o Options
	if err := o.Parse(flag.NewFlagSet("", flag.ContinueOnError), strings.Fields(line)); err != nil {
		t.Fatal(err)
	}
	return o.resolve("notes")
}

func TestSeatOptions(t *testing.T) {
	t.Chdir(t.TempDir())
	const container = "--seeds peers:7400 --advertise 10.0.0.7:8001 --" + insecureFlag
	o, err := parseAndResolve(t, container+" --max-keys 7 --proxied")
	if err != nil || o.NodeListen != ":7400" || o.NodeAdvertise != "10.0.0.7:7400" || o.HTTP != ":8001" || o.ID == defaultID {
		t.Errorf("defaults: %+v, %v", o, err)
	}
	if cfg := (&Replica{options: o}).nodeConfig(); cfg.MaxKeys != 7 || !cfg.Proxied {
		t.Errorf("node: %+v", cfg)
	}
	if o, _ := parseAndResolve(t, container+" --id r1"); o.ID != "r1" {
		t.Errorf("a given ID became %s", o.ID)
	}
	if err := os.MkdirAll("used/node-former/seats.json", 0o700); err != nil {
		t.Fatal(err)
	}
	stores, err := node.DiskStorage("used/node-former").Open()
	must(t, err)
	must(t, stores.Close())
	if o, _ := parseAndResolve(t, container+" --data used"); o.ID != "former" {
		t.Errorf("a used directory got the ID %s", o.ID)
	}
	for line, want := range map[string]string{
		"--seeds peers:7400":                                          "loopback address without TLS",
		"--seeds localhost":                                           "HOST:PORT",
		"--seeds 127.0.0.1:1 --voters 4":                              "3 or 5",
		"--seeds 127.0.0.1:1 --peers r1=127.0.0.1:1":                  "cannot be combined",
		"--voters 3 --http 10.0.0.7:1 --" + insecureFlag:              "--seeds",
		"--failure-domain zone":                                       "--seeds",
		"--seeds= --http :1 --advertise 10.0.0.7:1 --" + insecureFlag: "--seeds",
		"--seeds=, --admin :1":                                        "--seeds",
		"--data used --id new --seeds 127.0.0.1:1":                    "former, whose node",
		"--data used --peers r1=127.0.0.1:1,r2=127.0.0.1:2":           "former, whose node",
		"--data used": "belongs to a cluster with seeds",
	} {
		if _, err := parseAndResolve(t, line); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", line, err, want)
		}
	}
}

func TestEmptySeeds(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, line := range []string{"", "--seeds=", "--admin :1", "--seeds= --admin :1 --peers r1=127.0.0.1:1 --failure-domain zone"} {
		if _, err := parseAndResolve(t, line); err != nil {
			t.Errorf("%q: %v", line, err)
		}
	}
	t.Setenv(seedsVariable, "")
	if _, err := parseAndResolve(t, "--admin :1"); err == nil || !strings.Contains(err.Error(), seedsVariable) {
		t.Errorf("with an empty variable: %v", err)
	}
}

func TestLoneReplicaWarns(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		var log logBuffer
		o, err := Options{Data: dir, Network: wiretest.NewNet().Host("127.0.0.1")}.resolve("notes")
		must(t, err)
		r := &Replica{options: o, log: logqueue.New(hclog.New(&hclog.LoggerOptions{Output: &log, Level: hclog.Warn}))}
		n, err := r.openMember(t.Context())
		must(t, err)
		must(t, n.Close())
		time.Sleep(time.Minute) // for the log, and for the node's watcher
		if !strings.Contains(log.String(), "runs alone") {
			t.Errorf("no warning in: %s", &log)
		}
	})
}

func TestVotersFlagIsTrimmed(t *testing.T) {
	var o Options
	must(t, o.Parse(flag.NewFlagSet("", flag.ContinueOnError), []string{"--voters", " 5 "}))
	if o.Voters != 5 {
		t.Errorf("got %d", o.Voters)
	}
}

// A jobber is a replica with seeds whose tenants each have one job.
type jobber struct {
	*Replica
	fleet  *fleet.Fleet[*durable.Log]
	api    *httpapi.Client
	joined chan struct{}
	stop   func()
}

func (s *site) must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

// startJobber starts the replica at index i of the site's peers. Its jobs are an hour away
// until due is set. ran counts those that have run.
func (s *site) startJobber(i int, due *atomic.Bool, ran *atomic.Int32) *jobber {
	own := s.peers[i]
	j := &jobber{api: httpapi.ClientAt(http.DefaultClient, own.Addr), joined: make(chan struct{})}
	var log logBuffer
	o := &Options{
		ID: own.ID, HTTP: freeport.For(s), NodeListen: own.Addr, Seeds: []string{s.peers[0].Addr, s.peers[1].Addr}, TTL: 3 * time.Second,
		Data: filepath.Join(s.dir, own.ID), Store: filepath.Join(s.dir, "store"), Logger: hclog.New(&hclog.LoggerOptions{Output: &log}),
		ConfigureNode: func(c *node.Config) { c.LargestTTL = 3 * time.Second },
	}
	cfg := fleet.Config[*durable.Log]{
		Tenants: fleet.OnDemand(fleet.Demand{}), Close: (*durable.Log).Close,
		Open: func(ctx context.Context, tenant string, lease *holder.Lease) (*durable.Log, error) {
			return j.Store().Open(ctx, tenant, lease, durable.Options{Create: true, Apply: func(uint64, []byte) error { return nil }})
		},
		Erase: func(ctx context.Context, tenant string, lease *holder.Lease) error {
			return j.Store().Erase(ctx, tenant, lease)
		},
		NextAlarm: func(context.Context, *durable.Log) (time.Time, error) {
			if due.Load() && ran.Load() == 0 {
				return time.Unix(1, 0), nil
			}
			return time.Now().Add(time.Hour), nil
		},
		Alarm: func(context.Context, *durable.Log) error {
			ran.Add(1)
			return nil
		},
	}
	ctx, cancel := context.WithCancel(s.Context())
	exited := make(chan struct{})
	go func() {
		defer close(exited)
		var err error
		j.Replica, err = Start(ctx, "jobs", o)
		if err == nil {
			j.fleet, err = Join(ctx, j.Replica, cfg)
		}
		close(j.joined)
		if err == nil {
			err = j.Serve(ctx, http.NotFoundHandler())
		}
		if err != nil || s.Failed() {
			s.Errorf("%s exited with %v:\n%s", own.ID, err, &log)
		}
	}()
	j.stop = func() {
		cancel()
		<-exited
	}
	s.Cleanup(j.stop)
	s.await("the node", func() bool {
		_, err := j.api.Status(ctx)
		return err == nil
	})
	return j
}

// The survivor is an old copy of a voter. It has the hint of a tenant that was deleted later,
// and lacks that of a tenant that was created later.
func TestRecoveryKeepsJobsAndDeletions(t *testing.T) {
	s := newSite(t, 2)
	ctx := t.Context()
	var due atomic.Bool
	var ran atomic.Int32
	first := s.startJobber(0, &due, &ran)
	_, err := first.api.Init(ctx)
	s.must(err)
	second := s.startJobber(1, &due, &ran)
	<-first.joined
	<-second.joined
	s.must(first.fleet.Create(ctx, "deleted"))
	hints := func(j *jobber) int {
		page, err := j.api.List(ctx, tenure.Listing{Prefix: "jobs/alarm/"})
		s.must(err)
		return len(slices.DeleteFunc(page.Leases, func(l httpapi.Lease) bool { return !strings.HasSuffix(l.Record.Key, "/deleted") }))
	}
	s.await("the hint", func() bool { return hints(second) > 0 })
	survivor := filepath.Join(s.dir, "survivor")
	s.must(os.CopyFS(survivor, os.DirFS(second.options.Data)))
	second.stop()
	s.must(first.fleet.Delete(ctx, "deleted"))
	s.must(first.fleet.Create(ctx, "created"))
	first.stop()

	s.must(os.RemoveAll(second.options.Data))
	s.must(os.Rename(survivor, second.options.Data))
	due.Store(true)
	second = s.startJobber(1, &due, &ran)
	_, err = second.api.Recover(ctx, httpapi.RecoverRequest{OldClusterIsGone: true})
	s.must(err)
	<-second.joined
	s.await("the job", func() bool { return ran.Load() > 0 })
	if exists, err := second.Store().Exists(ctx, "deleted"); exists || err != nil || hints(second) > 0 {
		t.Errorf("the deleted tenant exists: %v, with %d hints: %v", exists, hints(second), err)
	}

	unrepaired := &alarmRepair{Replica: second.Replica}
	unrepaired.active.Store(true)
	cfg := fleet.Config[bool]{Open: func(context.Context, string, *holder.Lease) (bool, error) { return true, nil }}
	guardOpen(unrepaired, &cfg)
	for tenant, want := range map[string]error{"deleted": fleet.ErrNoTenant, "created": nil, "new": nil} {
		if _, err := cfg.Open(ctx, tenant, nil); err != want {
			t.Errorf("opening %s before the repair: %v", tenant, err)
		}
	}
}

func TestProbesFailWhenADerivedAddressLeavesTheHost(t *testing.T) {
	for derived, want := range map[bool]int{true: http.StatusServiceUnavailable, false: http.StatusOK} {
		dir := t.TempDir()
		synctest.Test(t, func(t *testing.T) {
			const gone = "192.0.2.1" // reserved for documentation, and only on the test's network
			given := Options{Data: dir, Seeds: []string{"127.0.0.1:1"}, NodeListen: gone + ":1", Insecure: true, Network: wiretest.NewNet().Host(gone)}
			o, err := given.resolve("notes")
			must(t, err)
			r := &Replica{name: "notes", options: o}
			r.options.derivedAddr = derived
			r.member, err = r.openMember(t.Context())
			must(t, err)
			time.Sleep(time.Second)
			for _, probe := range []http.HandlerFunc{r.serveLiveness, r.serveReadiness} {
				response := httptest.NewRecorder()
				probe(response, nil)
				if response.Code != want {
					t.Errorf("derived %v: got %d %s", derived, response.Code, response.Body)
				}
			}
			must(t, r.member.Close())
			time.Sleep(time.Minute) // for closing connections
		})
	}
}
