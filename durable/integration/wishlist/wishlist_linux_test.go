package main

import (
	"crypto/rand"
	"database/sql"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"example.com/tenure/durable/internal/scenario"
	"example.com/tenure/internal/freeport"
)

var must = scenario.Must

func TestMain(m *testing.M) {
	if os.Getenv("WISHLIST_REPLICA") != "" {
		main()
		return
	}
	m.Run()
}

// fetch returns the body of a successful response.
func fetch(method, addr, path string) (body string, ok bool) {
	request, _ := http.NewRequest(method, "http://"+addr+path, nil)
	response, err := (&http.Client{Timeout: time.Minute}).Do(request)
	if err != nil {
		return "", false
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	return string(text), err == nil && response.StatusCode == http.StatusOK
}

func await(t *testing.T, what string, done func() bool) {
	t.Helper()
	for deadline := time.Now().Add(2 * time.Minute); !done(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("timed out waiting for", what)
		}
	}
}

// startFleet returns three ready replicas by their HTTP addresses, which also name their connections to the database.
func startFleet(t *testing.T, url, readURL string) map[string]*os.Process {
	nodes := []string{freeport.For(t), freeport.For(t), freeport.For(t)}
	peers := "a=" + nodes[0] + ",b=" + nodes[1] + ",c=" + nodes[2]
	replicas := make(map[string]*os.Process)
	var probes []string
	for _, id := range []string{"a", "b", "c"} {
		addr := freeport.For(t)
		admin := freeport.For(t)
		replica := exec.CommandContext(t.Context(), os.Args[0], "--db", url+"&application_name="+addr, "--read-db", readURL, "--store", url,
			"--id", id, "--peers", peers, "--http", addr, "--admin", admin, "--data", t.TempDir())
		replica.Env = append(os.Environ(), "WISHLIST_REPLICA=1")
		replica.Stderr = t.Output()
		replica.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		must(t, replica.Start())
		t.Cleanup(func() { _ = replica.Wait() }) // The context has killed it.
		replicas[addr] = replica.Process
		probes = append(probes, admin)
	}
	for _, admin := range probes {
		await(t, "readiness", func() bool {
			_, ok := fetch("GET", admin, "/readyz")
			return ok
		})
	}
	return replicas
}

func addressOtherThan(addr string, replicas map[string]*os.Process) string {
	for other := range replicas {
		if other != addr {
			return other
		}
	}
	return ""
}

func TestOwnerIsStoppedInsideATransaction(t *testing.T) {
	server := os.Getenv("SQLFENCE_POSTGRES")
	if server == "" {
		t.Skip("SQLFENCE_POSTGRES is not set; run .ci/checks/sqlfence")
	}
	schema := "s" + strings.ToLower(rand.Text())
	url := "postgres://postgres@" + server + "/postgres?sslmode=disable&search_path=" + schema
	db, err := sql.Open("pgx", url)
	must(t, err)
	defer db.Close()
	_, err = db.Exec(strings.ReplaceAll(`CREATE SCHEMA $S; CREATE USER $S; GRANT USAGE ON SCHEMA $S TO $S;
		ALTER DEFAULT PRIVILEGES IN SCHEMA $S GRANT SELECT ON TABLES TO $S`, "$S", schema))
	must(t, err)
	readURL := strings.Replace(url, "postgres@", schema+"@", 1)
	replicas := startFleet(t, url, readURL)
	entry := addressOtherThan("", replicas)
	if _, ok := fetch("POST", entry, "/ann/kite"); !ok {
		t.Fatal("the first write has failed")
	}
	var loads int
	must(t, db.QueryRow(`SELECT count(*) FROM pg_stat_activity WHERE usename = $1 AND query LIKE '%wishes%'`, schema).Scan(&loads))
	if loads == 0 {
		t.Error("the service has not loaded the wishes with the role that may only read")
	}
	orm, reader, err := connect(readURL)
	must(t, err)
	defer reader.Close()
	if err := orm.Create(&Wish{UserID: "ann"}).Error; err == nil || !strings.Contains(err.Error(), "permission denied") {
		t.Errorf("a write outside the fence got %v", err)
	}

	// A table lock keeps the next insert waiting until its process has been stopped.
	obstacle, err := db.BeginTx(t.Context(), nil)
	must(t, err)
	_, err = obstacle.Exec("LOCK TABLE wishes")
	must(t, err)
	acknowledged := make(chan bool, 1)
	go func() {
		_, ok := fetch("POST", entry, "/ann/late")
		acknowledged <- ok
	}()
	var owner string
	await(t, "the insert", func() bool {
		const waiter = `SELECT application_name FROM pg_stat_activity JOIN pg_locks USING (pid)
			WHERE datname = current_database() AND relation = 'wishes'::regclass AND NOT granted`
		return db.QueryRow(waiter).Scan(&owner) == nil
	})
	must(t, replicas[owner].Signal(syscall.SIGSTOP))
	_, err = syscall.Wait4(replicas[owner].Pid, nil, syscall.WUNTRACED, nil)
	must(t, err)
	stopped := time.Now()
	must(t, obstacle.Rollback())

	other := addressOtherThan(owner, replicas)
	await(t, "the next owner", func() bool {
		_, ok := fetch("GET", other, "/ann")
		return ok
	})
	t.Logf("with a TTL of 10 s, the tenant serves again after %v", time.Since(stopped))
	if _, ok := fetch("POST", other, "/ann/bike"); !ok {
		t.Error("the next owner cannot write")
	}
	must(t, replicas[owner].Signal(syscall.SIGCONT))
	if <-acknowledged {
		t.Error("the former owner has acknowledged its write")
	}
	var stored string
	must(t, db.QueryRow(`SELECT string_agg(name || E'\n', '' ORDER BY id) FROM wishes`).Scan(&stored))
	if cached, _ := fetch("GET", other, "/ann"); cached != stored || stored != "kite\nbike\n" {
		t.Errorf("the cache has %q, and the table has %q", cached, stored)
	}
}
