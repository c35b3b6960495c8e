package scaletest

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"example.com/tenure/auth"
	"example.com/tenure/durable"
	"example.com/tenure/holder"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/node"
)

type fleet struct {
	*testing.T
	template     settings
	journal, log *os.File
	started      int
	killed       map[string]time.Time // under lastwill, which may release their leases before the fence
	running      []*process
}

type process struct {
	settings
	cmd   *exec.Cmd
	began time.Time
	pid   int // of the replica once it is ready; under lastwill, cmd is its parent
}

func newFleet(t *testing.T, child bool) *fleet {
	f := &fleet{T: t, template: settings{Dir: t.TempDir(), Child: child}, killed: make(map[string]time.Time)}
	create := func(name string) *os.File {
		file, err := os.OpenFile(filepath.Join(f.template.Dir, name), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
		f.must(err)
		t.Cleanup(func() { file.Close() })
		return file
	}
	f.journal = create("journal")
	f.log = create("log")
	f.writeCertificate(create("node.pem"))
	t.Cleanup(func() {
		f.signal(syscall.SIGKILL, f.running...)
		if text, _ := os.ReadFile(f.log.Name()); t.Failed() {
			t.Logf("%s", text)
		}
	})
	return f
}

func (f *fleet) writeCertificate(to *os.File) {
	public, private, err := ed25519.GenerateKey(nil)
	f.must(err)
	template := &x509.Certificate{DNSNames: []string{auth.DefaultNodeName}, IsCA: true, BasicConstraintsValid: true, NotAfter: time.Now().Add(time.Hour)}
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	f.must(err)
	key, err := x509.MarshalPKCS8PrivateKey(private)
	f.must(err)
	f.must(pem.Encode(to, &pem.Block{Type: "CERTIFICATE", Bytes: certificate}))
	f.must(pem.Encode(to, &pem.Block{Type: "PRIVATE KEY", Bytes: key}))
}

func (f *fleet) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

// next returns the settings of n replicas with new names, addresses and disks. Their seeds are
// each other and the running replicas, so that they must find later voters without seeds.
func (f *fleet) next(n int) []settings {
	var seeds []string
	for range n {
		seeds = append(seeds, freeport.For(f))
	}
	for _, p := range f.running {
		seeds = append(seeds, p.Addr)
	}
	all := slices.Repeat([]settings{f.template}, n)
	for i := range all {
		f.started++
		all[i].Name = fmt.Sprint("r", f.started)
		all[i].Addr = seeds[i]
		all[i].Seeds = seeds
	}
	return all
}

func (f *fleet) start(all ...settings) {
	for _, s := range all {
		encoded, err := json.Marshal(s)
		f.must(err)
		p := &process{settings: s, cmd: exec.Command(os.Args[0]), began: time.Now()}
		p.cmd.Env = append(os.Environ(), settingsVariable+"="+string(encoded), "GOMAXPROCS=1")
		p.cmd.Stdout = f.journal
		p.cmd.Stderr = f.log
		f.must(p.cmd.Start())
		f.running = append(f.running, p)
	}
}

// events reads the journal, and fails if a replica has.
func (f *fleet) events() (events []event) {
	f.Helper()
	text, err := os.ReadFile(f.journal.Name())
	f.must(err)
	for line := range bytes.Lines(text) {
		var e event
		if json.Unmarshal(line, &e) == nil { // the last line may be incomplete
			events = append(events, e)
		}
		if e.Kind == "failure" {
			f.Fatalf("%s failed at %v: %s", e.Replica, e.At, e.Text)
		}
	}
	return events
}

func (f *fleet) await(what string, done func([]event) bool) {
	f.Helper()
	for deadline := time.Now().Add(time.Minute); !done(f.events()); time.Sleep(100 * time.Millisecond) {
		if time.Now().After(deadline) {
			f.Fatal("timed out waiting until ", what)
		}
	}
}

func (f *fleet) awaitReady() {
	f.Helper()
	for _, p := range f.running {
		f.await(p.Name+" is ready", func(events []event) bool {
			for _, e := range events {
				if e.Kind == "ready" && e.Replica == p.Name && e.At.After(p.began) {
					p.pid = e.PID
				}
			}
			return p.pid != 0
		})
	}
}

func (f *fleet) add(n int) {
	f.Helper()
	f.start(f.next(n)...)
	f.awaitReady()
}

// ask calls the newest replica's HTTP API.
func (f *fleet) ask(call func(context.Context, *httpapi.Client) error) bool {
	client, err := httpapi.NewClient(f.running[len(f.running)-1].Addr)
	f.must(err)
	defer client.Close()
	if secure := f.template.tls(); secure != nil {
		client.Secure(secure)
	}
	ctx, cancel := context.WithTimeout(f.Context(), 5*time.Second)
	defer cancel()
	return call(ctx, client) == nil
}

func (f *fleet) create() {
	f.start(f.next(3)...)
	f.await("the cluster exists", func([]event) bool {
		return f.ask(func(ctx context.Context, c *httpapi.Client) error {
			_, err := c.Init(ctx)
			return err
		})
	})
	f.awaitReady()
}

func (f *fleet) fixedPeers(all []settings) (peers []node.Peer) {
	for _, s := range all {
		peers = append(peers, node.Peer{ID: s.Name, Addr: s.Addr})
	}
	return peers
}

// voters waits until three running replicas, or all of them, are the only members and vote.
// It returns them with the leader first.
func (f *fleet) voters() (voters []*process) {
	f.Helper()
	f.await("the voters have settled", func([]event) bool {
		var members []httpapi.Member
		f.ask(func(ctx context.Context, c *httpapi.Client) (err error) {
			members, err = c.Members(ctx)
			return err
		})
		voters = nil
		for _, m := range members {
			switch i := slices.IndexFunc(f.running, func(p *process) bool { return p.Name == m.ID }); {
			case i < 0 || !m.Voter:
				return false
			case m.Leader:
				voters = slices.Insert(voters, 0, f.running[i])
			default:
				voters = append(voters, f.running[i])
			}
		}
		return len(voters) == min(3, len(f.running))
	})
	return voters
}

func (f *fleet) others(some ...*process) []*process {
	return slices.DeleteFunc(slices.Clone(f.running), func(p *process) bool { return slices.Contains(some, p) })
}

// signal stops processes together, and waits for their exits.
func (f *fleet) signal(sig syscall.Signal, processes ...*process) {
	f.running = f.others(processes...)
	for _, p := range processes {
		fmt.Fprintln(f.log, time.Now().Format(time.StampMilli), "TEST:", sig, p.Name)
		if sig == syscall.SIGKILL && p.Child {
			f.killed[p.Name] = time.Now()
		}
		syscall.Kill(cmp.Or(p.pid, p.cmd.Process.Pid), sig)
	}
	for _, p := range processes {
		if err := p.cmd.Wait(); err != nil && sig != syscall.SIGKILL {
			f.Errorf("%s: %v", p.Name, err)
		}
	}
}

func (f *fleet) stop(processes ...*process) {
	began := time.Now()
	f.signal(syscall.SIGTERM, processes...)
	f.Logf("stopping %d took %.1f s", len(processes), time.Since(began).Seconds())
}

// verify lets a TTL pass, so that a gate without renewals closes, and then checks the journal.
func (f *fleet) verify() {
	f.voters()
	time.Sleep(holder.DefaultTTL)
	since := time.Now()
	f.await("the fleet writes", func(events []event) bool {
		return slices.ContainsFunc(events, func(e event) bool { return e.Key == "turn" && e.At.After(since) })
	})
	f.signal(syscall.SIGKILL, f.running...)
	store := durable.New(durable.Dir(filepath.Join(f.template.Dir, "store")))
	for _, key := range sharedKeys {
		events := slices.DeleteFunc(f.events(), func(e event) bool { return e.Key != key })
		for i, e := range events {
			if at, ok := f.killed[e.Replica]; ok && at.Before(e.Fence) {
				events[i].Fence = at
			}
		}
		stored := make(map[string]bool)
		_, err := store.Replay(f.Context(), key, durable.Options{
			Reset:   func() error { return nil },
			Restore: func(io.Reader) error { return nil }, // the logs have no snapshots
			Apply: func(_ uint64, record []byte) error {
				stored[string(record)] = true
				return nil
			},
		})
		f.must(err)
		f.must(checkKey(events, stored))
	}
}

// checkKey checks one key's events. A tenure lasts until its release, or else until its fence.
func checkKey(events []event, stored map[string]bool) error {
	slices.SortStableFunc(events, func(a, b event) int { return cmp.Compare(a.Epoch, b.Epoch) })
	var last event
	for _, e := range events {
		switch {
		case e.Kind == "write" && !stored[e.Text]:
			return fmt.Errorf("an acknowledged write is lost: %+v", e)
		case e.Epoch == last.Epoch && e.Replica != last.Replica, e.Epoch != last.Epoch && (e.At.Before(last.Fence) || e.At.Before(last.At)):
			return fmt.Errorf("two owners overlap: %+v and %+v", last, e)
		}
		last = e
	}
	return nil
}
