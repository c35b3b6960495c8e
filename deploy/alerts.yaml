# Prometheus alert rules. They expect the job that scrapes the nodes to be named "tenure".
# Test with: promtool test rules alerts*_test.yaml
groups:
  - name: tenure
    rules:
      - alert: TenureNotReady
        expr: tenure_ready == 0 or up{job="tenure"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot serve"
          todo: "Its status page and 'tenure status' show what it is waiting for. The cluster works while a majority is up."
      # A node that is down has no series, and service discovery may drop its target too.
      - alert: TenureNoLeader
        expr: |
          max by (job) (tenure_has_leader) == 0
          or max by (job) (up{job="tenure"}) == 0
          or (absent(up{job="tenure"}) unless on () tenure_has_leader)
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "No reachable node has a leader, so leases cannot be granted or renewed"
          todo: "Restart a majority of the nodes. If their data is lost, see docs/operations/troubleshooting.md."
      - alert: TenureNoNodeMayFail
        expr: max by (job) (tenure_voters_reachable) <= floor(max by (job) (tenure_voters) / 2) + 1 and max by (job) (tenure_voters) > 2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "One more node failure stops the cluster"
          todo: "Restart or replace the unreachable node."
      # Spares report this even if no voter is left.
      - alert: TenureVotersLost
        expr: max by (job) (tenure_seats_connected) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "No replica reaches a leader, so leases cannot be granted or renewed"
          todo: "'tenure status' gives the command that creates or recovers the cluster. See docs/operations/deployment.md."
      - alert: TenureTwoClusters
        expr: tenure_seats_rival == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} found another cluster with its name, so keys can have two owners"
          todo: "Its status names the address. Delete no data before you know which environment that is. See docs/operations/troubleshooting.md."
      - alert: TenureSeatsVacant
        expr: max by (job) (tenure_seats_held) < min by (job) (tenure_seats)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Only {{ $value }} replicas hold a voter seat"
          todo: "Run more replicas, or read in their logs why they cannot join."
      - alert: TenureVotersConcentrated
        expr: min by (job) (tenure_seats_concentrated) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "One failure domain has a majority of the votes, so its loss stops the cluster"
          todo: "Run replicas in at least three domains. 'tenure status' names the domain."
      - alert: TenureUnsettled
        expr: changes(tenure_term[10m]) > 4
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} saw {{ $value }} elections in 10 minutes"
          todo: "Check tenure_scheduler_delay_seconds, tenure_disk_write_seconds and tenure_peer_round_trip_seconds."
      # A starved process may fail its scrapes, so the gauges keep a peak for a minute.
      - alert: TenureProcessStarved
        expr: max_over_time(tenure_scheduler_delay_seconds[5m]) > 0.2 or max_over_time(tenure_holder_scheduler_delay_seconds[5m]) > 0.5
        labels: {severity: warning}
        annotations:
          summary: "Goroutines of {{ $labels.instance }} waited {{ $value | humanizeDuration }} for a CPU"
          todo: "Limit how many goroutines compute at a time. Package embedded can run the node in a child process; a service has --max-running and --cluster. See docs/operations/troubleshooting.md."
      # Healthy nodes report this while the holder's own process cannot be scraped.
      - alert: TenureHolderStarved
        expr: sum by (job) (increase(tenure_lifeline_requests_total[5m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A holder is starved of CPU, and keeps its leases only through its lifeline"
          todo: "'tenure status' names the holder. Limit how many of its goroutines compute at a time."
      - alert: TenureDiskSlow
        expr: rate(tenure_disk_write_seconds_sum[5m]) / rate(tenure_disk_write_seconds_count[5m]) > 0.1 or tenure_disk_stalled == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Log writes on {{ $labels.instance }} take longer than 100 ms"
          todo: "Unless TenureProcessStarved fires too, give the node a dedicated or faster disk. Every grant waits for it."
      # A follower's own commit index ends with its log. The second condition ignores
      # differences that come from scraping the nodes at different times.
      - alert: TenureBehind
        expr: |
          max by (job) (tenure_commit_index) - on (job) group_right () tenure_applied_index > 10000
          and on (job, instance) (
            max by (job) (min_over_time(tenure_commit_index[2m])) > on (job) group_right () tenure_applied_index
          )
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} entries behind"
          todo: "Its lookups return stale data. Check its CPU, disk and network."
      # Less than 14 days and less than a quarter of the lifetime remain.
      - alert: TenureCertificateEnds
        expr: |
          tenure_certificate_expiry_timestamp_seconds - time() < 14 * 86400
          unless tenure_certificate_expiry_timestamp_seconds - time()
            > (tenure_certificate_expiry_timestamp_seconds - tenure_certificate_start_timestamp_seconds) / 4
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          todo: "Replace the certificate files. Restart the node if it reads copies, as with systemd's LoadCredential."
      # A restart resets the metric to 0. The alert needs a backup within the retained data.
      - alert: TenureNoBackup
        expr: time() - max by (job) (max_over_time(tenure_last_backup_timestamp_seconds[30d]) > 0) > 2 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The last backup is {{ $value | humanizeDuration }} old"
          todo: "Check the job that runs 'tenure backup'."
      - alert: TenureKeyQuotaNearlyFull
        expr: max by (job) (tenure_keys / (tenure_key_quota > 0)) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the key quota is used"
          todo: "Run 'tenure prune' or raise --max-keys. See docs/reference/leases.md."
      - alert: TenureLeaseNearlyLost
        expr: min_over_time(tenure_holder_least_ttl_left_ratio[5m]) < 0.2 or increase(tenure_holder_lost_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "A holder in {{ $labels.instance }} renewed late or lost a lease"
          todo: "Check the nodes' latency and the holder's CPU usage, or increase the TTL."
      - alert: TenureGatesClosed
        expr: tenure_holder_fenced_leases > 0 or increase(tenure_holder_fenced_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Gates in {{ $labels.instance }} closed because their leases were not renewed in time"
          todo: "Check tenure_holder_scheduler_delay_seconds, and whether the holder can reach a leader."
  - name: tenure-fleet
    rules:
      # Replicas have already confirmed these problems, and keep them between requests.
      - alert: TenureFleetTenantsFailing
        expr: max by (job, fleet, kind) (tenure_fleet_problems{kind!~"store|placement"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "Tenants of {{ $labels.fleet }} have a problem of kind {{ $labels.kind }}"
          todo: "'tenure fleet {{ $labels.fleet }}' lists them with the cause. See docs/operations/troubleshooting.md."
      - alert: TenureFleetStoreFailing
        expr: max by (job, fleet) (tenure_fleet_problems{kind="store"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "The store of {{ $labels.fleet }} is failing"
          todo: "'tenure fleet {{ $labels.fleet }}' shows the cause. Repair the store; tenants reopen automatically."
      - alert: TenureFleetNoReplicaAccepts
        expr: max by (job, fleet) (tenure_fleet_problems{kind="placement"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "No replica of {{ $labels.fleet }} accepts tenants"
          todo: "Run 'tenure fleet {{ $labels.fleet }} uncordon REPLICA', or start another replica."
      - alert: TenureFleetOpensFailing
        expr: sum by (job, fleet) (increase(tenure_fleet_open_failures_total[2m])) > 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "Tenants of {{ $labels.fleet }} keep failing to open"
          todo: "If 'tenure fleet' lists no tenant, other replicas open them: check the log of the replica whose counter rises."
      - alert: TenureFleetRequestsFailing
        expr: |
          sum by (job, fleet) (rate(tenure_fleet_request_errors_total[2m]))
          / sum by (job, fleet) (rate(tenure_fleet_requests_total[2m])) > 0.05
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.fleet }} fail"
          todo: "'tenure fleet {{ $labels.fleet }}' shows the errors of each replica and of the busiest tenants."
      - alert: TenureFleetTenantsUnserved
        expr: max by (job, fleet) (tenure_fleet_tenants_unserved) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No replica serves {{ $value }} tenants of {{ $labels.fleet }}"
          todo: "'tenure fleet {{ $labels.fleet }}' lists them, with any error from Open."
      - alert: TenureFleetTenantQuarantined
        expr: max by (job, fleet) (max_over_time(tenure_fleet_tenants_quarantined[5m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} tenants of {{ $labels.fleet }} are quarantined for crashing replicas"
          todo: "'tenure fleet' lists them. Fix the crash, then release them."
      - alert: TenureFleetReplicaUnreachable
        expr: max by (job, fleet) (tenure_fleet_replicas_unreachable) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} replicas of {{ $labels.fleet }} are unreachable for their peers"
          todo: "Check each replica's listener, its Config.Addr and the network."
      - alert: TenureFleetForwardingFails
        expr: |
          sum by (job, fleet, instance) (rate(tenure_fleet_forward_failures_total{reason!="moved"}[2m]))
          / sum by (job, fleet, instance) (rate(tenure_fleet_forwards_total[2m])) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} fails {{ $value | humanizePercentage }} of its attempts to forward"
          todo: "Its log has the cause under 'cannot forward a request'. See docs/reference/fleet.md."
      - alert: TenureFleetFull
        expr: sum by (job, fleet) (rate(tenure_fleet_refusals_total{reason="full"}[5m])) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.fleet }} has no capacity to wake tenants"
          todo: "Add replicas or raise --max-open (MaxOpen in Go)."
  - name: tenure-store
    rules:
      # The gauge stays at 1 for a minute after a single failed call.
      - alert: TenureStoreFailing
        expr: tenure_store_failing == 1
        for: 90s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot read or write its store"
          todo: "Its log has the cause. Check the store's availability, free space and credentials."
      - alert: TenureStoreCheckpointsFailing
        expr: increase(tenure_store_checkpoint_failures_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Checkpoints fail on {{ $labels.instance }}, so logs grow and tenants open more slowly"
          todo: "Check the store's free space and the service's Snapshot function."
