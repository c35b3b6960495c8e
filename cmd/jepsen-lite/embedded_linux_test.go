package main

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"example.com/tenure/auth"
	"example.com/tenure/embedded"
	"example.com/tenure/holder"
	"example.com/tenure/lock"
	"example.com/tenure/node"
)

func init() { programs["test-embedded"] = testEmbedded }

// testEmbedded prints the token of each lock. None of its own settings would work in a run. Its first
// argument is the directory of its certificates, and the others select its behavior.
func testEmbedded() {
	has := func(behavior string) bool { return slices.Contains(os.Args[2:], behavior) }
	config := func() (embedded.Config, error) {
		credentials, err := auth.Files(os.Args[1]+"/node.crt", os.Args[1]+"/node.key", os.Args[1]+"/ca.crt")
		cfg := embedded.Config{
			Voters: &embedded.Voters{Name: "test", Seeds: []string{"no address"}},
			Node:   node.Config{ID: "same", Listen: "no address", Advertise: "no address", Dir: os.DevNull, TLS: &auth.TLS{Credentials: credentials}},
			Holder: holder.Config{TTL: time.Minute, Margin: 6 * time.Second},
		}
		if has("admin") {
			cfg.Node.Dir = os.Getenv("TENURE_DATA") + "/own"
		}
		return cfg, err
	}
	ctx := context.Background()
	var r *embedded.Replica
	cfg, err := config()
	if has("child") {
		r, err = embedded.Main(config).Open(ctx)
	} else if err == nil {
		r, err = embedded.Open(ctx, cfg)
	}
	if err != nil {
		log.Fatal(err)
	}
	if has("admin") {
		ready := func(http.ResponseWriter, *http.Request) { fmt.Println("the admin port was asked") }
		go func() { log.Fatal(http.ListenAndServe(os.Getenv("TENURE_ADMIN"), http.HandlerFunc(ready))) }()
	}
	for ; ; time.Sleep(100 * time.Millisecond) {
		locked, unlock, err := r.Locks().Lock(ctx, "key")
		if err == nil {
			fmt.Println("token", lock.Lease(locked).Epoch())
			unlock()
		}
	}
}

func TestTenureConfiguresAnEmbeddedProgram(t *testing.T) {
	t.Parallel()
	ca, err := auth.NewAuthority("example")
	if err != nil {
		t.Fatal(err)
	}
	issued, err := ca.Issue(auth.DefaultNodeName)
	if err != nil {
		t.Fatal(err)
	}
	certificates := t.TempDir()
	for name, pem := range map[string][]byte{"node.crt": issued.Cert, "node.key": issued.Key, "ca.crt": ca.Cert} {
		if err := os.WriteFile(filepath.Join(certificates, name), pem, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for behavior, want := range map[string]string{"plain": "/data/r1 ttl=2s", "child": "/data/r1 ttl=2s", "admin": "/data/r1/own ttl=2s"} {
		t.Run(behavior, func(t *testing.T) {
			t.Parallel()
			code, out, dir := runWorker(t, "exec test-embedded "+certificates+" "+behavior,
				"--tenure", "--ttl=2s", "--start-timeout=1m", "--faults=reset", "--once", `--work=token (\d+)`)
			if code != exitValid && code != exitUnknown || !strings.Contains(out, "random faults") || strings.Contains(out, "connect directly") {
				t.Fatalf("exit code %d:\n%s", code, out)
			}
			data, _ := os.ReadFile(filepath.Join(dir, "log", "r1.log"))
			text := string(data)
			if strings.Count(text, want) != 1 || strings.Contains(text, "runs in this process") || strings.Contains(text, "was asked") != (behavior == "admin") {
				t.Errorf("want %q once in the log:\n%s", want, text)
			}
		})
	}
}

func TestRunWithoutAnEffectivePartitionSaysSoFirst(t *testing.T) {
	t.Parallel()
	_, out, _ := runWorker(t, `while sleep 0.05; do echo "job $$-$((n += 1))"; done`, `--work=job (\S+)`, "--once", "--faults=partition,kill")
	_, summary, _ := strings.Cut(out, " (seed ")
	if lines := strings.Split(summary, "\n"); len(lines) < 2 || !strings.Contains(lines[1], "none took effect") || !strings.HasSuffix(lines[1], "use --tenure") {
		t.Errorf("the first line after the verdict must be whole, and have the remedy:\n%s", out)
	}
}
