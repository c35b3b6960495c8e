package main

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"example.com/tenure/internal/freeport"
	jepsenlite "example.com/tenure/jepsen-lite"
	"example.com/tenure/jepsen-lite/plan"
)

func TestServiceUsage(t *testing.T) {
	const write = "--write http://{addr}/{key} "
	for args, want := range map[string]string{
		write:                                     "the start command is missing",
		"-- app":                                  `--write "" must be a URL`,
		write + "--read /notes -- app":            `--read "/notes" must be a URL`,
		write + "--body x -- app":                 "must contain {value}",
		"--write http://{addr}/ -- app":           "must contain {key}",
		write + "-- app {prot}":                   "unknown placeholder {prot}: use one of {addr},",
		write + "-- app {key}":                    "unknown placeholder {key}",
		write + "-- app {relay:db}":               "unknown placeholder {relay:db}",
		write + "-- app {advertise:r4}":           "unknown placeholder {advertise:r4}",
		write + "--read-body x -- app":            `--read "" must be a URL`,
		write + "--relay db -- app":               "must be NAME=HOST:PORT",
		write + "--relay r1=localhost:1 -- app":   "invalid relays",
		write + "--relay db=redis://x -- app":     "without a scheme",
		write + "--relay a=x:1 --relay a=x:2":     "already named a",
		write + "app --port {port}":               "must follow --",
		write + "-- PORT={port} app":              "put env before it",
		write + "--header x -- app":               "must be 'Name: value'",
		write + "--signal all -- app":             "must be both, parent or child",
		write + "--model queue -- app":            "must be set, register, counter or later",
		write + "--model counter -- app":          "--model counter needs --read",
		write + "--delay 1s -- app":               "invalid Delay",
		write + "--setup-body x -- app":           `--setup "" must be a URL`,
		write + "--header A:{env:NOT_SET} -- app": "environment variable NOT_SET",
		write + "-- app {env:HOME}":               "works only in --header",
		write + "--ttl 2000 -- app":               "the unit is missing: write 2000s for seconds or 2000ms",
		"--duration 30":                           "the unit is missing",
		write + "--once -- app":                   "invalid Once",
		write + "--refused 200 -- app":            "must be HTTP statuses from 300 to 599",
		write + "--pause x{name} -- app":          "--pause and --resume must be given together",
		write + "--kill x -- app":                 "must select the replica",
		write + "--kill {nam} -- app":             "unknown placeholder {nam}",
		write + "--relay-host 0.0.0.0 -- app":     "invalid RelayHost",
		write + "--replace -- app {members2}":     "the fixed list of peers in {members2}",
		write + "--scale 5 -- app {advertise:r1}": "the fixed list of peers in {advertise:r1}",
		write + "--scale 3 -- app":                "invalid Scale 3: must be more than the 3 replicas",
		write + "--replace --replicas 1 -- app":   "invalid Replicas 1",
		write + "--grace -1s -- app":              "invalid Grace",
		write + "--upgrade {prot} -- app":         "unknown placeholder {prot}",
		write + "--replace --kill {name} -- app":  "--kill also needs --stop",
		"--work ( -- app":                         "missing closing )",
		"--work x* -- app":                        "needs some text of the line",
		"--work (a)(b) -- app":                    "at most one group",
		"--work a --once -- app":                  "a group for the job's ID",
		"--work a":                                "the start command is missing",
		write + "--work a -- app":                 "--write cannot be combined with --work",
		write + "--replicas 10 -- app":            "must be from 1 to 9",
		write + "--faults clock -- app":           "must be partition,",
	} {
		var stderr strings.Builder
		code := dispatch(append([]string{"run", "--out", t.TempDir()}, strings.Fields(args)...), environment{io.Discard, &stderr, nil})
		if code != exitUsage || !strings.Contains(stderr.String(), want) {
			t.Errorf("%s: exit code %d, %q; want %q", args, code, &stderr, want)
		}
	}
}

// A route of 'tenure host' has a wildcard that looks like a placeholder.
func TestTenantWildcardReachesTheCommand(t *testing.T) {
	var stderr strings.Builder
	script := `case $0 in /?tenant?/) exit 3; esac`
	dispatch([]string{"run", "--out", t.TempDir(), "--write", "http://{addr}/{key}", "--", "sh", "-c", script, "/{tenant}/"}, environment{io.Discard, &stderr, nil})
	if !strings.Contains(stderr.String(), "exit status 3") {
		t.Errorf("the command did not get the wildcard: %q", &stderr)
	}
}

func TestReplicaThatExitsEndsTheRun(t *testing.T) {
	var stderr strings.Builder
	code := dispatch([]string{"run", "--out", t.TempDir(), "--write", "http://{addr}/{key}", "--", "sh", "-c", "exit ${status:-3}"}, environment{io.Discard, &stderr, nil})
	if code != exitCrashed || !strings.Contains(stderr.String(), "exited unexpectedly (exit status 3): see ") {
		t.Errorf("exit code %d, %q", code, &stderr)
	}
}

// The command of --init would outlast the test.
func TestExitInterruptsInit(t *testing.T) {
	var stderr strings.Builder
	args := []string{"run", "--out", t.TempDir(), "--write", "http://{addr}/{key}", "--start-timeout", "1h", "--init", "sleep 3600; true", "--", "sh", "-c", "exit 3"}
	code := dispatch(args, environment{io.Discard, &stderr, nil})
	if code != exitCrashed || !strings.Contains(stderr.String(), "exited unexpectedly (exit status 3)") {
		t.Errorf("exit code %d, %q", code, &stderr)
	}
}

func TestFailedStartLeavesNoDataToTheNextRun(t *testing.T) {
	const script = `test -e "$0/old" -o -e "$1/old" && exit 4; touch "$0/old" "$1/old"; exit 3`
	args := []string{"run", "--out", t.TempDir(), "--replicas", "1", "--write", "http://{addr}/{key}", "--", "sh", "-c", script, "{dir}", "{shared}"}
	for range 2 {
		var stderr strings.Builder
		dispatch(args, environment{io.Discard, &stderr, nil})
		if !strings.Contains(stderr.String(), "exit status 3") {
			t.Errorf("the replica did not start empty: %q", &stderr)
		}
	}
}

func TestRelayWithoutItsServerIsNamed(t *testing.T) {
	var stderr strings.Builder
	server := freeport.For(t)
	args := []string{"run", "--out", t.TempDir(), "--start-timeout", "1s", "--relay", "db=" + server, "--write", "http://{addr}/{key}", "--", "sleep", "60"}
	code := dispatch(args, environment{io.Discard, &stderr, nil})
	if code != exitCrashed || !strings.Contains(stderr.String(), "the relay db cannot connect to its server: dial tcp "+server) {
		t.Errorf("exit code %d, %q", code, &stderr)
	}
}

// A key stays text in a path, a query and a JSON body.
func TestRequestTemplates(t *testing.T) {
	var got []string
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		got = []string{r.Method, r.URL.EscapedPath(), r.URL.Query().Get("k"), r.Header.Get("Content-Type"), r.Header.Get("Id"), string(body)}
		w.Header().Set("Served-By", "r2")
		io.WriteString(w, `{"lease": {"epoch": 9007199254740993}}`)
	}))
	defer server.Close()
	s, err := parseService([]string{
		"--write", "put http://{addr2}/{key}?k={key}", "--body", `{"k":"{key}","v":{value}}`, "--header", "Id: {name}-{value}",
		"--epoch", ".lease.epoch", "--owner", "Served-By", "--", "app",
	})
	if err != nil || s.config.Ports != 2 || s.startsCluster {
		t.Fatalf("%+v, %v", s, err)
	}
	ack, err := s.Write(t.Context(), jepsenlite.Replica{Name: "r1", Listen: []string{"", server.Listener.Addr().String()}}, `a/ "{value}+`, 7)
	want := []string{"PUT", "/a%2F%20%22%7Bvalue%7D%2B", `a/ "{value}+`, "application/json", "r1-7", `{"k":"a/ \"{value}+","v":7}`}
	if err != nil || ack != (jepsenlite.Ack{Epoch: 9007199254740993, Owner: "r2"}) || !slices.Equal(got, want) {
		t.Errorf("got %q, %+v, %v; want %q", got, ack, err, want)
	}
}

func TestRefusedStatuses(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		status, _ := strconv.Atoi(r.URL.Path[1:])
		w.WriteHeader(status)
	}))
	defer server.Close()
	s, err := parseService([]string{"--write", "http://{addr}/{key}", "--refused", "404,409", "--refused", "421", "--", "app"})
	if err != nil {
		t.Fatal(err)
	}
	for status, want := range map[string]bool{"404": true, "421": true, "503": false} {
		_, err := s.Write(t.Context(), jepsenlite.Replica{Listen: []string{server.Listener.Addr().String()}}, status, 1)
		if err == nil || errors.Is(err, jepsenlite.ErrRefused) != want || errors.Is(err, jepsenlite.ErrRejected) {
			t.Errorf("status %s: got %v, want refused to be %t", status, err, want)
		}
	}
}

func TestParseValues(t *testing.T) {
	for _, c := range []struct {
		body, path string
		want       []uint64
		err        string
	}{
		{body: ""}, {body: "[]"}, {body: "{}"}, {body: "null"},
		{body: "5\n", want: []uint64{5}},
		{body: "1\r\n2, 2", want: []uint64{1, 2, 2}},
		{body: `[1, "2", 2]`, want: []uint64{1, 2, 2}},
		{body: `{"2": "b", "1": "a"}`, want: []uint64{1, 2}},
		{body: `{"entries": [{"id": "1"}, {"id": 2}]}`, path: ".entries[].id", want: []uint64{1, 2}},
		{body: `{"entries": null}`, path: ".entries.id"},
		{body: `{"entries": [1]}`, err: `"entries" is not one of the written numbers`},
		{body: `{"items": []}`, path: ".entries", err: `has no field "entries"`},
		{body: "<html>", err: `"<html>" is not`},
	} {
		got, err := parseValues([]byte(c.body), c.path)
		slices.Sort(got)
		if !slices.Equal(got, c.want) || (err != nil) != (c.err != "") || err != nil && !strings.Contains(err.Error(), c.err) {
			t.Errorf("%q at %q: got %v, %v; want %v, %q", c.body, c.path, got, err, c.want, c.err)
		}
	}
}

func FuzzParseValues(f *testing.F) {
	f.Add(`{"a": [{"b": 1}, {"b": ["2"]}]}`, ".a.b")
	f.Add("1 2,3", "")
	f.Fuzz(func(t *testing.T, body, path string) {
		if values, err := parseValues([]byte(body), path); len(values) > len(body) || err != nil && values != nil {
			t.Errorf("got %v, %v", values, err)
		}
	})
}

func FuzzTemplate(f *testing.F) {
	f.Add("PUT http://{addr}/${x}/{key}/{value}", "{name}")
	f.Fuzz(func(t *testing.T, text, value string) {
		if e, err := parseEndpoint(text, http.MethodGet); err == nil && (e.method == "" || !strings.HasPrefix(e.url, "http")) {
			t.Errorf("parsed %+v", e)
		}
		got := variables{"key": value}.expand(text)
		if want := len(text) + (len(value)-len("{key}"))*(strings.Count(text, "{key}")-strings.Count(text, "${key}")); len(got) != want {
			t.Errorf("expanded to %q", got)
		}
	})
}

func TestReduceKeepsWhatFails(t *testing.T) {
	cluster := plan.Draw(4, plan.Options{Kinds: []string{plan.Kill, plan.Partition}})
	first, second := cluster.Faults[3], cluster.Faults[9]
	got, err := reduce(cluster, func(p *plan.Plan) (bool, error) {
		has := func(want plan.Fault) bool {
			return slices.ContainsFunc(p.Faults, func(f plan.Fault) bool { return f.For == want.For && f.Kind == want.Kind })
		}
		return has(first) && has(second), p.Validate()
	})
	if err != nil || len(got.Faults) != 2 || got.Faults[0].At > got.TTL || time.Duration(got.Safety) != max(got.Faults[0].Ends(), got.Faults[1].Ends()) {
		t.Errorf("got %+v, %v", got, err)
	}
	if cluster.Faults[3].At != first.At {
		t.Error("the original plan was changed")
	}

	fleet := plan.Draw(1, plan.Options{Service: &plan.Service{
		Replicas: 3, Keys: []string{"k"}, TTL: time.Second, Available: time.Second, Can: plan.KindsOf(plan.Fleet), Aimed: true,
	}})
	got, err = reduce(fleet, func(p *plan.Plan) (bool, error) { return slices.Contains(p.Aimed, plan.Crash), p.Validate() })
	if err != nil || !slices.Equal(got.Aimed, []string{plan.Crash}) || len(got.Faults) > 0 || time.Duration(got.Safety) != time.Second {
		t.Errorf("got %+v, %v", got, err)
	}
}

func TestFailedStartShowsTheLog(t *testing.T) {
	t.Parallel()
	for _, then := range []string{"exit 1", "exec sleep 60"} {
		var stderr strings.Builder
		args := []string{"run", "--out", t.TempDir(), "--start-timeout", "1s", "--replicas", "1", "--write", "http://{addr}/{key}",
			"--init", "until test -e {dir}/logged; do sleep 0.1; done", "--", "sh", "-c", `echo no such module; touch "$0/logged"; ` + then, "{dir}"}
		code := dispatch(args, environment{io.Discard, &stderr, nil})
		if code != exitCrashed || !strings.Contains(stderr.String(), "\n  | no such module\n") {
			t.Errorf("%s: exit code %d, %q", then, code, &stderr)
		}
	}
}

// etcd's JSON API takes a read's key in a body, and encodes keys and values.
func TestReadWithEncodedBody(t *testing.T) {
	var got string
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		got = r.Method + " " + r.Header.Get("Content-Type") + " " + string(body)
		io.WriteString(w, `{"kvs": [{"value": "MTIz"}]}`)
	}))
	defer server.Close()
	s, err := parseService([]string{
		"--write", "http://{addr}/{key}", "--read", server.URL, "--read-body", `{"key":"{base64 {key}/}"}`, "--values", ".kvs.value", "--", "app", "{advertise2:r3}",
	})
	if err != nil || s.config.Ports != 2 {
		t.Fatalf("%+v, %v", s, err)
	}
	found, err := s.Read(t.Context(), jepsenlite.Replica{}, `k"`)
	if want := `POST application/json {"key":"ayIv"}`; err != nil || got != want || !slices.Equal(found.Values, []uint64{123}) {
		t.Errorf("sent %q and read %v, %v; want %q and 123", got, found.Values, err, want)
	}
}

func TestFlagWithoutEffectGetsAWarning(t *testing.T) {
	for flag, want := range map[string]string{
		"--upgrade=": "--upgrade is empty", "--read=": "--read is empty", "--init=": "--init is empty", "--faults=": "--faults is empty",
		"--grace=0": "--grace 0 selects the default", "--available=0s": "--available 0s selects the default",
		"--epoch=": "", "--grace=1ms": "", "--delay=0": "",
	} {
		s, err := parseService([]string{"--write", "http://{addr}/{key}", flag, "--", "app"})
		if err != nil {
			t.Fatalf("%s: %v", flag, err)
		}
		if got := strings.Join(s.warnings, "\n"); !strings.HasPrefix(got, want) || want == "" && got != "" {
			t.Errorf("%s: the warnings are %q, want %q", flag, got, want)
		}
	}
}
