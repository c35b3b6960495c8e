package deployments

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"example.com/tenure/durable"
	"example.com/tenure/durable/remote/postgres"
	"example.com/tenure/durable/s3store"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/node"
	"example.com/tenure/service"
)

// siteVariable makes the test binary a replica. It names the directory that the test shares with it.
const siteVariable = "DEPLOYMENTS_SITE"

var schemes = durable.Schemes{"postgres": postgres.Open, "s3": openS3}

// openS3 opens s3://PREFIX in the test server's bucket.
func openS3(_ context.Context, url string) (durable.Backend, func() error, error) {
	credentials := aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
		return aws.Credentials{AccessKeyID: os.Getenv("S3_ACCESS_KEY"), SecretAccessKey: os.Getenv("S3_SECRET_KEY")}, nil
	})
	client := s3.New(s3.Options{Region: "us-east-1", BaseEndpoint: aws.String(os.Getenv("DURABLE_S3")), UsePathStyle: true, Credentials: credentials}, recordRequests)
	return s3store.New(client, "durable", strings.TrimPrefix(url, "s3://")), nil, nil
}

func TestMain(m *testing.M) {
	if dir := os.Getenv(siteVariable); dir != "" {
		if err := runReplica(dir); err != nil {
			log.Fatal(err)
		}
		return
	}
	m.Run()
}

// A book is a tenant. Its records are values, and the starts and ends of its one job.
type book struct {
	name   string
	log    *durable.Log
	epoch  uint64
	values []string
	due    time.Time
}

func (b *book) apply(_ uint64, record []byte) error {
	if due, isJob := strings.CutPrefix(string(record), "job "); isJob {
		return b.due.UnmarshalText([]byte(due))
	}
	b.values = append(b.values, string(record))
	return nil
}

func (b *book) schedule(ctx context.Context, due time.Time) error {
	_, err := b.log.Append(ctx, []byte("job "+due.Format(time.RFC3339)))
	return err
}

func runReplica(dir string) error {
	crashAfter := flag.Duration("crash-after", 0, "")
	faulty := flag.Bool("faulty", false, "obey the site's faults")
	idle := flag.Duration("idle", 2*time.Second, "")
	listed := flag.Int("listed", 0, "serve a fixed list with this many further tenants")
	o := service.Parse()
	o.Schemes = schemes
	if *crashAfter > 0 {
		time.AfterFunc(*crashAfter, func() { os.Exit(2) })
	}
	if *faulty {
		obeyFaults(dir, o)
	}
	ctx := service.SignalContext()
	r, err := service.Start(ctx, "books", o)
	if err != nil {
		return err
	}
	defer r.Close()
	gates, err := openGateLog(dir, o.ID)
	if err != nil {
		return err
	}
	go gates.lead(ctx, r)
	tenants := fleet.OnDemand(fleet.Demand{Idle: *idle})
	if *listed > 0 {
		tenants = fleet.Fixed(append(manyTenants(*listed), "a", "b", "c", "sleeper", "quiet")...)
	}
	f, err := service.Join(ctx, r, fleet.Config[*book]{
		Tenants: tenants,
		Run: func(ctx context.Context, b *book) error {
			if b.name == "quiet" {
				gates.work(ctx, b.name, b.epoch)
			}
			return nil
		},
		Open: func(ctx context.Context, tenant string, lease *holder.Lease) (b *book, err error) {
			b = &book{name: tenant, epoch: lease.Epoch()}
			b.log, err = r.Store().Open(ctx, tenant, lease, durable.Options{Create: true, Apply: b.apply})
			return b, err
		},
		Close: func(b *book) error { return b.log.Close() },
		Erase: r.Store().Erase,
		NextAlarm: func(ctx context.Context, b *book) (due time.Time, err error) {
			// These tenants have no jobs. The requests of "quiet" must not need the store, and
			// reading the others' schedules would add half again to the store calls that reopen them.
			if b.name == "quiet" || strings.HasPrefix(b.name, manyPrefix) {
				return due, nil
			}
			err = b.log.Read(ctx, func(uint64) error {
				due = b.due
				return nil
			})
			return due, err
		},
		Alarm: func(ctx context.Context, b *book) error {
			gates.pass(ctx, "job", b.name, b.epoch)
			if err := os.WriteFile(filepath.Join(dir, "ran-"+b.name), nil, 0o600); err != nil {
				return err
			}
			return b.schedule(ctx, time.Time{})
		},
	})
	if err != nil {
		return err
	}
	mux, tenant := http.NewServeMux(), fleet.PathValue("tenant")
	mux.Handle("PUT /{tenant}/{value}", f.Handle(tenant, func(w http.ResponseWriter, r *http.Request, b *book) error {
		if _, err := b.log.Append(r.Context(), []byte(r.PathValue("value"))); err != nil {
			return err
		}
		return json.NewEncoder(w).Encode(b.epoch)
	}))
	mux.Handle("POST /{tenant}", f.Handle(tenant, func(_ http.ResponseWriter, r *http.Request, b *book) error {
		return b.schedule(r.Context(), time.Now().Add(jobDelay))
	}))
	mux.Handle("GET /{tenant}", f.Handle(tenant, func(w http.ResponseWriter, r *http.Request, b *book) error {
		return b.log.Read(r.Context(), func(uint64) error { return json.NewEncoder(w).Encode(b.values) })
	}))
	mux.Handle("GET /{tenant}/epoch", f.Handle(tenant, func(w http.ResponseWriter, _ *http.Request, b *book) error {
		return json.NewEncoder(w).Encode(b.epoch) // from memory, without the store
	}))
	mux.Handle("DELETE /{tenant}", f.HandleDelete(tenant))
	return r.Serve(ctx, mux)
}

// faults are what the test has written to the site's directory.
type faults struct {
	Apart      []string // the addresses on one side of a partition
	ApartStore bool     // that side cannot reach the store either
	Down       bool
	ReadOnly   bool
}

const faultsFile = "faults.json"

// A faultView applies the faults to one replica's connections and store.
type faultView struct {
	node.Network
	self    string
	current atomic.Pointer[faults]
}

func obeyFaults(dir string, o *service.Options) {
	v := &faultView{Network: node.TCP(), self: o.NodeListen}
	load := func() {
		f := new(faults)
		text, _ := os.ReadFile(filepath.Join(dir, faultsFile)) // without the file, there are none
		_ = json.Unmarshal(text, f)
		v.current.Store(f)
	}
	load()
	go func() {
		for range time.Tick(200 * time.Millisecond) {
			load()
		}
	}()
	location := o.Store
	o.Network = v
	o.Store = "faulty://store"
	o.Schemes = durable.Schemes{"faulty": func(ctx context.Context, _ string) (durable.Backend, func() error, error) {
		l, err := schemes.Open(ctx, location)
		if err != nil {
			return nil, nil, err
		}
		return faultyBackend{l.Backend, v}, l.Close, nil
	}}
}

func (v *faultView) reaches(addr string) error {
	if apart := v.current.Load().Apart; slices.Contains(apart, addr) != slices.Contains(apart, v.self) {
		return fmt.Errorf("%s is beyond the partition", addr)
	}
	return nil
}

func (v *faultView) Dial(ctx context.Context, addr string) (net.Conn, error) {
	if err := v.reaches(addr); err != nil {
		return nil, err
	}
	conn, err := v.Network.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	return faultyConn{conn, v, addr}, nil
}

type faultyConn struct {
	net.Conn
	view *faultView
	addr string
}

func (c faultyConn) Write(p []byte) (int, error) {
	if err := c.view.reaches(c.addr); err != nil {
		return 0, errors.Join(err, c.Close())
	}
	return c.Conn.Write(p)
}

type faultyBackend struct {
	durable.Backend
	view *faultView
}

// check blocks while the store is unreachable.
func (b faultyBackend) check(ctx context.Context, writes bool) error {
	f := b.view.current.Load()
	if f.Down || f.ApartStore && slices.Contains(f.Apart, b.view.self) {
		<-ctx.Done()
	}
	if f.ReadOnly && writes {
		return errors.New("the store is read-only")
	}
	return ctx.Err()
}

func (b faultyBackend) Head(ctx context.Context, id string) ([]byte, string, error) {
	if err := b.check(ctx, false); err != nil {
		return nil, "", err
	}
	return b.Backend.Head(ctx, id)
}

func (b faultyBackend) Swap(ctx context.Context, id, old string, data []byte) (string, error) {
	if err := b.check(ctx, true); err != nil {
		return "", err
	}
	return b.Backend.Swap(ctx, id, old, data)
}

func (b faultyBackend) Put(ctx context.Context, id, name string, data []byte) error {
	if err := b.check(ctx, true); err != nil {
		return err
	}
	return b.Backend.Put(ctx, id, name, data)
}
