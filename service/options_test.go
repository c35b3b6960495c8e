package service

import (
	"flag"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure/auth"
	"example.com/tenure/node"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func parse(args ...string) (*Options, error) {
	flags := flag.NewFlagSet("test", flag.ContinueOnError)
	flags.SetOutput(io.Discard)
	return Flags(flags), flags.Parse(args)
}

// resolved validates flags without listening or dialing.
func resolved(args ...string) (Options, error) {
	o, err := parse(args...)
	if err != nil {
		return Options{}, err
	}
	return o.resolve("notes")
}

// certificates returns the TLS flags for a new CA, by certificate name.
func certificates(t *testing.T, names ...string) map[string][]string {
	dir, flags := t.TempDir(), make(map[string][]string)
	ca, err := auth.NewAuthority("test")
	must(t, err)
	for _, name := range names {
		issued, err := ca.Issue(name)
		must(t, err)
		for kind, data := range map[string][]byte{"ca": ca.Cert, "cert": issued.Cert, "key": issued.Key} {
			path := filepath.Join(dir, name+"."+kind)
			must(t, os.WriteFile(path, data, 0o600))
			flags[name] = append(flags[name], "--tls-"+kind+"="+path)
		}
	}
	return flags
}

func TestDefaults(t *testing.T) {
	fromFlags, err := resolved()
	must(t, err)
	zero, err := Options{}.resolve("notes")
	must(t, err)
	want := Options{
		ID: "r1", HTTP: "127.0.0.1:8001", Admin: "127.0.0.1:0", Peers: []node.Peer{{ID: "r1", Addr: "127.0.0.1:7501"}}, NodeListen: "127.0.0.1:7501",
		Bootstrap: "auto", Data: "notes-data", Store: filepath.Join("notes-data", "store"), ShutdownTimeout: 30 * time.Second, defaultTimeout: true, defaultID: true, defaultHTTP: true,
	}
	fromFlags.variables = nil
	if !reflect.DeepEqual(fromFlags, want) || !reflect.DeepEqual(zero, want) {
		t.Errorf("got\n%+v\n%+v\nwant\n%+v", fromFlags, zero, want)
	}
}

func TestFormsOfPeers(t *testing.T) {
	want := []node.Peer{{ID: "r1", Addr: "127.0.0.1:1"}, {ID: "r2", Addr: "localhost:2"}}
	for _, args := range [][]string{
		{"--peers", "r1=127.0.0.1:1, r2=localhost:2"},
		{"--peers", "r1=127.0.0.1:1,r2=localhost:2,"},
		{"--peers", "r1 = 127.0.0.1:1\r\nr2=http://localhost:2/"},
		{"--peers", "r1=127.0.0.1:1", "--peers", "r2=localhost:2", "--peers", "r1=127.0.0.1:1"},
	} {
		if o, err := resolved(args...); err != nil || !reflect.DeepEqual(o.Peers, want) {
			t.Errorf("%q: got %v, %v", args, o.Peers, err)
		}
	}
}

func TestVariables(t *testing.T) {
	t.Setenv("TENURE_ID", " r2\n")
	t.Setenv("TENURE_PEERS", "r1=127.0.0.1:1,r2=127.0.0.1:2")
	t.Setenv("TENURE_SHUTDOWN_DELAY", "soon")
	t.Setenv("TENURE_STORE", "postgres://app:s3cret@db/notes")
	if _, err := resolved(); err == nil || !strings.Contains(err.Error(), `"soon" for TENURE_SHUTDOWN_DELAY`) {
		t.Errorf("an invalid variable: %v", err)
	}
	t.Setenv("TENURE_SHUTDOWN_DELAY", "2s")
	if o, err := resolved("--shutdown-delay=1s"); err != nil || o.ID != "r2" || len(o.Peers) != 2 || o.ShutdownDelay != time.Second {
		t.Errorf("got %+v, %v", o, err)
	}
	if o, err := resolved("--shutdown-delay=1s", "--peers=r3=127.0.0.1:3"); err != nil || len(o.Peers) != 1 {
		t.Errorf("the flag did not replace the variable: %v, %v", o.Peers, err)
	}
	t.Setenv("TENURE_BOOTSTRAPP", "manual")
	var log logBuffer
	r := new(Replica)
	r.options, _ = resolved()
	r.options.Logger = hclog.New(&hclog.LoggerOptions{Output: &log})
	r.openLogs()
	r.log.Flush(time.Minute)
	if !strings.Contains(log.String(), "TENURE_BOOTSTRAPP") {
		t.Errorf("a misspelled variable: logged %q", &log)
	}
	var help strings.Builder
	flags := flag.NewFlagSet("test", flag.ContinueOnError)
	flags.SetOutput(&help)
	Flags(flags)
	flags.PrintDefaults()
	if strings.Contains(help.String(), "s3cret") || strings.Contains(help.String(), "panic") {
		t.Errorf("the help is\n%s", &help)
	}
}

func TestAddressesBeyondLoopback(t *testing.T) {
	tls := certificates(t, auth.DefaultNodeName)[auth.DefaultNodeName]
	for args, want := range map[string]struct{ flag, bootstrap, host string }{
		"--peers r1=127.0.0.1:1,r2=b.invalid:1": {"--peers", "manual", "127.0.0.1"},
		"--cluster 192.0.2.1:1":                 {"--cluster", "manual", "127.0.0.1"},
		"--advertise a.invalid:1":               {"--advertise", "manual", "a.invalid"},
		"--http 192.0.2.1:1":                    {"--http", "manual", "192.0.2.1"},
		"--http :1 --peers r1=a.invalid:2":      {"--peers", "manual", "a.invalid"},
		"--http 0.0.0.0:1":                      {"--http", "auto", "127.0.0.1"},
		"--node-listen [::]:7501":               {"--node-listen", "auto", "127.0.0.1"},
		"--http 192.0.2.1:1 --bootstrap Auto":   {"--http", "auto", "192.0.2.1"},
	} {
		if _, err := resolved(strings.Fields(args)...); err == nil || !strings.Contains(err.Error(), "invalid "+want.flag) || !strings.Contains(err.Error(), "--tls-cert") {
			t.Errorf("%s without TLS: %v", args, err)
		}
		for _, extra := range [][]string{tls, {"--" + insecureFlag}} {
			o, err := resolved(append(strings.Fields(args), extra...)...)
			if err != nil || o.Bootstrap != want.bootstrap || o.advertisedHost() != want.host {
				t.Errorf("%s %s: bootstrap %s, host %s, %v", args, extra, o.Bootstrap, o.advertisedHost(), err)
			}
		}
	}
	if _, err := resolved(append(tls, "--id=r9", "--http=:1", "--peers=r1=a.invalid:2")...); err == nil || !strings.Contains(err.Error(), "--advertise") {
		t.Errorf("a client on all interfaces: %v", err)
	}
}

func TestInvalidOptionsCreateNothing(t *testing.T) {
	certs := certificates(t, "read", "lease", auth.DefaultNodeName)
	issued := certs[auth.DefaultNodeName]
	key := "-----BEGIN PRIVATE KEY-----\ns3cret\n-----END PRIVATE KEY-----"
	t.Chdir(t.TempDir())
	for _, test := range []struct {
		want string
		args []string
	}{
		{`--id "a/b"`, []string{"--id=a/b"}},
		{`--http "8001"`, []string{"--http=8001"}},
		{"--http", []string{"--http=https://localhost:1"}},
		{`--admin "localhost:99999"`, []string{"--admin=localhost:99999"}},
		{"--advertise", []string{"--advertise=0.0.0.0:1", "--" + insecureFlag}},
		{"ID=HOST:PORT", []string{"--peers=127.0.0.1:1"}},
		{`--peers "r/"`, []string{"--peers=r/=127.0.0.1:1"}},
		{"repeated", []string{"--peers=r1=127.0.0.1:1,r2=127.0.0.1:1"}},
		{"https", []string{"--peers=r1=https://127.0.0.1:1"}},
		{"mutually exclusive", []string{"--peers=r1=127.0.0.1:1", "--cluster=127.0.0.1:2"}},
		{`--cluster "localhost"`, []string{"--cluster=localhost"}},
		{`--bootstrap "yes"`, []string{"--bootstrap=yes"}},
		{`--ttl "1ms"`, []string{"--ttl=1ms"}},
		{"--shutdown-delay", []string{"--shutdown-delay=20s"}},
		{"--shutdown-timeout", []string{"--shutdown-timeout=-1s"}},
		{"--data", []string{"--data=~nobody/data"}},
		{"--store", []string{"--store=postgres://app:s3cret@db/notes"}},
		{"--store", []string{"--store=host=db password=s3cret"}},
		{"--data", []string{"--data=postgres://app:s3cret@db/notes"}},
		{"--allow", []string{"--allow=admin=ann"}},
		{"together", []string{"--tls-cert=cert"}},
		{"--tls-migrate", []string{"--tls-migrate"}},
		{"missing.crt", append(issued[:3:3], "--tls-cert=missing.crt")},
		{"--tls-key", append(issued[:3:3], "--tls-key="+key)},
		{"needs lease", certs["read"]},
		{auth.DefaultNodeName, certs["lease"]}, // a voter
	} {
		o, err := parse(test.args...)
		if err == nil {
			_, err = Start(t.Context(), "notes", o)
		}
		if err == nil || !strings.Contains(err.Error(), test.want) || strings.Contains(err.Error(), "s3cret") {
			t.Errorf("%q: got %v, want %q", test.args, err, test.want)
		}
	}
	if _, err := Start(t.Context(), "a/b", nil); err == nil || !strings.Contains(err.Error(), "service name") {
		t.Errorf("an invalid name: %v", err)
	}
	if created, _ := os.ReadDir("."); len(created) > 0 {
		t.Errorf("created %v", created)
	}
}

func TestUnlistedVoterIsRefused(t *testing.T) {
	data := t.TempDir()
	must(t, os.Mkdir(filepath.Join(data, "node-r4"), 0o700))
	for _, cluster := range []string{"--peers=r1=127.0.0.1:1", "--cluster=127.0.0.1:1"} {
		_, err := resolved("--id=r4", "--data", data, cluster)
		if err == nil || !strings.Contains(err.Error(), "tenure remove r4") || !strings.Contains(err.Error(), filepath.Join(data, "node-r4")) {
			t.Errorf("%s: %v", cluster, err)
		}
		if _, err := resolved("--id=r5", "--data", data, cluster); err != nil {
			t.Errorf("%s, a client that shares the directory: %v", cluster, err)
		}
	}
}

// Resolved options are valid, and resolving them again changes no address.
func FuzzOptions(f *testing.F) {
	f.Add("r1", "r1=127.0.0.1:1, r2=[::1]:2,", "", "http://localhost:0/", "")
	f.Add("r3", "", "a.invalid:1 a.invalid:1", ":80", "a.invalid:80")
	f.Fuzz(func(t *testing.T, id, peers, cluster, http, advertise string) {
		o, err := resolved("--id="+id, "--peers="+peers, "--cluster="+cluster, "--http="+http, "--advertise="+advertise, "--"+insecureFlag)
		if err != nil {
			return
		}
		again, err := o.resolve("notes")
		if err != nil || len(o.nodeAddrs()) == 0 || len(again.nodeAddrs()) > len(o.nodeAddrs()) || again.advertisedHost() == "" {
			t.Errorf("%+v became %+v, %v", o, again, err)
		}
	})
}
