// Package deploy tests what deploy/ has for operators.
package deploy

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"example.com/tenure/internal/fleet/stats"
	"example.com/tenure/internal/freeport"
	"example.com/tenure/internal/longtest"
)

// healthy is what a node and its holder tell when nothing is wrong. The lines
// that an alert looks at are exchanged by those that should make it fire.
const healthy = `tenure_ready 1
tenure_has_leader 1
tenure_voters 3
tenure_voters_reachable 3
tenure_term 2
tenure_disk_write_seconds_sum 1
tenure_disk_write_seconds_count 1000
tenure_disk_stalled 0
tenure_seats 3
tenure_seats_rival 0
tenure_seats_held 3
tenure_seats_connected 1
tenure_seats_concentrated 0
tenure_commit_index 50000
tenure_applied_index 50000
tenure_certificate_expiry_timestamp_seconds 4e9
tenure_last_backup_timestamp_seconds 4e9
tenure_is_leader 1
tenure_keys_held 7
tenure_waiting 0
tenure_commands_total{kind="acquire",result="granted"} 5
tenure_takeovers_total 1
tenure_commit_seconds_sum 2
tenure_commit_seconds_count 100
tenure_peer_round_trip_seconds_sum{peer="n2"} 2
tenure_peer_round_trip_seconds_count{peer="n2"} 100
tenure_refused_connections_total{reason="busy"} 0
tenure_holder_resumed_total 0
tenure_holder_least_ttl_left_ratio 0.6
tenure_holder_lost_total 0
tenure_holder_fenced_leases 0
tenure_holder_fenced_total 0
tenure_holder_scheduler_delay_seconds 0.001
tenure_scheduler_delay_seconds 0.001
tenure_lifeline_requests_total 0
tenure_keys 10
tenure_store_failing 0
tenure_store_checkpoint_failures_total 0
tenure_key_quota 100
tenure_commit_duration_seconds_bucket{le="+Inf"} 1
tenure_disk_write_duration_seconds_bucket{le="+Inf"} 1
tenure_peer_round_trip_duration_seconds_bucket{le="+Inf"} 1
`

var troubles = map[string]string{
	"TenureNotReady":           "tenure_ready 0",
	"TenureNoLeader":           "tenure_has_leader 0",
	"TenureNoNodeMayFail":      "tenure_voters_reachable 2",
	"TenureUnsettled":          "tenure_term %d", // rises
	"TenureTwoClusters":        "tenure_seats_rival 1",
	"TenureVotersLost":         "tenure_seats_connected 0",
	"TenureSeatsVacant":        "tenure_seats_held 2",
	"TenureVotersConcentrated": "tenure_seats_concentrated 1",
	"TenureDiskSlow":           "tenure_disk_stalled 1",
	"TenureBehind":             "tenure_applied_index 100",
	"TenureCertificateEnds":    "tenure_certificate_expiry_timestamp_seconds 1.7e9",
	"TenureNoBackup":           "tenure_last_backup_timestamp_seconds 1.7e9",
	"TenureLeaseNearlyLost":    "tenure_holder_least_ttl_left_ratio 0.1",
	"TenureProcessStarved":     "tenure_scheduler_delay_seconds 0.3",
	"TenureHolderStarved":      "tenure_lifeline_requests_total %d",
	"TenureGatesClosed":        "tenure_holder_fenced_leases 1",

	"TenureKeyQuotaNearlyFull":      "tenure_keys 81",
	"TenureFleetTenantsUnserved":    `tenure_fleet_tenants_unserved{fleet="f"} 1`,
	"TenureFleetTenantQuarantined":  `tenure_fleet_tenants_quarantined{fleet="f"} 1`,
	"TenureFleetReplicaUnreachable": `tenure_fleet_replicas_unreachable{fleet="f"} 1`,
	"TenureFleetForwardingFails":    `tenure_fleet_forward_failures_total{fleet="f",reason="identity"} %d`,
	"TenureFleetFull":               `tenure_fleet_refusals_total{fleet="f",reason="full"} %d`,
	"TenureFleetTenantsFailing":     `tenure_fleet_problems{fleet="f",kind="hung"} 1`,
	"TenureFleetStoreFailing":       `tenure_fleet_problems{fleet="f",kind="store"} 1`,
	"TenureFleetNoReplicaAccepts":   `tenure_fleet_problems{fleet="f",kind="placement"} 1`,
	"TenureFleetOpensFailing":       `tenure_fleet_open_failures_total{fleet="f"} %d`,
	"TenureFleetRequestsFailing":    `tenure_fleet_request_errors_total{fleet="f"} %d`,
	"TenureStoreFailing":            "tenure_store_failing 1",
	"TenureStoreCheckpointsFailing": "tenure_store_checkpoint_failures_total %d",
}

// Each alert fires in a real Prometheus at what it is for, and none does at
// nothing. Only how long a trouble must last is shortened.
func TestAlerts(t *testing.T) {
	longtest.Require(t)
	rules, err := os.ReadFile("alerts.yaml")
	if err != nil {
		t.Fatal(err)
	}
	names := regexp.MustCompile(`(?m)- alert: (\w+)`).FindAllStringSubmatch(string(rules), -1)
	if len(names) != len(troubles) {
		t.Errorf("%d alerts, and troubles for %d", len(names), len(troubles))
	}

	var fleet strings.Builder
	if err := new(stats.Fleet).Write(&fleet, "f", stats.Gauges{}); err != nil {
		t.Fatal(err)
	}
	healthy := healthy + fleet.String()
	term := new(atomic.Int64)
	targets := map[string]string{"healthy": healthy}
	for name, line := range troubles {
		metric, _, _ := strings.Cut(line, " ")
		targets[name] = regexp.MustCompile(`(?m)^`+regexp.QuoteMeta(metric)+` .*$`).ReplaceAllString(healthy, line)
	}
	var jobs strings.Builder
	for name, text := range targets {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			if strings.Contains(text, "%d") {
				_, _ = fmt.Fprintf(w, text, term.Add(1))
				return
			}
			_, _ = io.WriteString(w, text)
		}))
		defer server.Close()
		// A job each, so that what is judged of a whole cluster is judged of one.
		fmt.Fprintf(&jobs, "  - {job_name: %s, static_configs: [{targets: [%q]}]}\n", name, server.Listener.Addr())
	}
	addr := startPrometheus(t, jobs.String())

	deadline := time.Now().Add(time.Minute)
	for {
		firing := firingAt(addr)
		for name := range firing["healthy"] {
			t.Fatalf("%s fires although nothing is wrong", name)
		}
		missing := ""
		for name := range troubles {
			if !firing[name][name] {
				missing = name
			}
		}
		if missing == "" {
			runQueries(t, addr)
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("%s does not fire; firing are %v", missing, firing)
		}
		time.Sleep(200 * time.Millisecond)
	}
}

// startPrometheus evaluates the shipped rules without their waiting times, and returns its address.
func startPrometheus(t *testing.T, jobs string) string {
	program := prometheusTool(t, "prometheus")
	rules, err := os.ReadFile("alerts.yaml")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	write := func(name, text string) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	write("rules.yaml", regexp.MustCompile(`(?m)^ +for: .*\n`).ReplaceAllString(string(rules), ""))
	config := write("prometheus.yaml", "global: {scrape_interval: 1s, evaluation_interval: 1s}\nrule_files: [rules.yaml]\nscrape_configs:\n"+jobs)

	addr := freeport.For(t)
	ctx, cancel := context.WithCancel(context.Background())
	command := exec.CommandContext(ctx, program, "--config.file="+config, "--storage.tsdb.path="+filepath.Join(dir, "data"), "--web.listen-address="+addr, "--log.level=warn")
	command.Stderr = t.Output()
	if err := command.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { cancel(); _ = command.Wait() })
	return addr
}

func prometheusTool(t *testing.T, name string) string {
	if testing.Short() {
		t.Skip("runs Prometheus")
	}
	program, err := exec.LookPath(name)
	if err != nil {
		t.Skipf("%s is not in PATH", name)
	}
	return program
}

func TestAlertScenarios(t *testing.T) {
	if out, err := exec.Command(prometheusTool(t, "promtool"), "test", "rules", "alerts_test.yaml", "alerts_backup_test.yaml").CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

// A stat panel with a range query keeps showing the last value of a node that is down.
func TestStatPanelsAreInstant(t *testing.T) {
	for _, panel := range readPanels(t) {
		for _, target := range panel.Targets {
			if panel.Type == "stat" && !target.Instant {
				t.Errorf("panel %q has a range query", panel.Title)
			}
		}
	}
}

// The alerts and the dashboard ask for figures that nodes and holders have.
func TestFiguresExist(t *testing.T) {
	read := func(paths ...string) (text string) {
		for _, path := range paths {
			one, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			text += string(one)
		}
		return text
	}
	sources := read("../docs/reference/metrics.md") // generated from the code
	for _, name := range regexp.MustCompile(`\btenure_\w+`).FindAllString(read("alerts.yaml", "dashboard.json")+healthy, -1) {
		name = regexp.MustCompile(`_(sum|count|bucket)$`).ReplaceAllString(name, "")
		if !strings.Contains(sources, "`"+name+"`") {
			t.Errorf("nothing has the figure %s", name)
		}
	}
}

// firingAt returns the alerts that fire, by job.
func firingAt(addr string) map[string]map[string]bool {
	answer, err := http.Get("http://" + addr + "/api/v1/alerts")
	if err != nil {
		return nil // it is not up yet
	}
	defer answer.Body.Close()
	var said struct {
		Data struct {
			Alerts []struct {
				Labels map[string]string
				State  string
			}
		}
	}
	_ = json.NewDecoder(answer.Body).Decode(&said)
	firing := make(map[string]map[string]bool)
	for _, alert := range said.Data.Alerts {
		job := alert.Labels["job"]
		if firing[job] == nil {
			firing[job] = make(map[string]bool)
		}
		firing[job][alert.Labels["alertname"]] = alert.State == "firing"
	}
	return firing
}

type dashboardPanel struct {
	Title, Type string
	Targets     []struct {
		Expr    string
		Instant bool
	}
}

func readPanels(t *testing.T) []dashboardPanel {
	t.Helper()
	text, err := os.ReadFile("dashboard.json")
	if err != nil {
		t.Fatal(err)
	}
	var dashboard struct{ Panels []dashboardPanel }
	if err := json.Unmarshal(text, &dashboard); err != nil || len(dashboard.Panels) == 0 {
		t.Fatalf("%d panels, %v", len(dashboard.Panels), err)
	}
	return dashboard.Panels
}

// runQueries runs each query of the dashboard, which must have a result.
func runQueries(t *testing.T, addr string) {
	t.Helper()
	for _, panel := range readPanels(t) {
		for _, target := range panel.Targets {
			query := strings.NewReplacer("$job", "healthy", "$fleet", "f", "$__rate_interval", "1m").Replace(target.Expr)
			for deadline := time.Now().Add(10 * time.Second); ; time.Sleep(50 * time.Millisecond) {
				answer, err := http.Get("http://" + addr + "/api/v1/query?query=" + url.QueryEscape(query))
				if err != nil {
					t.Fatal(err)
				}
				var said struct {
					Status, Error string
					Data          struct{ Result []any }
				}
				err = json.NewDecoder(answer.Body).Decode(&said)
				answer.Body.Close()
				if err == nil && said.Status == "success" && len(said.Data.Result) > 0 {
					break
				}
				if err != nil || said.Status != "success" || time.Now().After(deadline) { // a scrape that was late leaves a gap
					t.Errorf("panel %q: %s: %d results, %s %v", panel.Title, query, len(said.Data.Result), said.Error, err)
					break
				}
			}
		}
	}
}
