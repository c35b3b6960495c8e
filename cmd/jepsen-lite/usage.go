package main

// Scripts read the values of --workload and --faults between ": " and ";".
const usage = `jepsen-lite pauses, kills and partitions replicas of your program, and checks that each key has at most one owner.

Test a service on Tenure that uses service.Parse or package app:
  jepsen-lite run --tenure --write 'http://{addr}/{key}/{value}' --read 'http://{addr}/{key}' -- ./cart

Test a worker that prints "sent a batch" while it holds a lock in Redis:
  jepsen-lite run --work 'sent a batch' --server db=redis -- ./worker --redis {relay:db} --ttl {ttl}

Test any other HTTP service:
  jepsen-lite run --write 'http://{addr}/{key}' --read 'http://{addr}/{key}' --server db=redis \
      -- ./shop --port {port} --redis {relay:db}

usage:
  jepsen-lite run [flags] -- COMMAND    test your own HTTP service or worker, which COMMAND starts
  jepsen-lite run [--seed N] [flags]    test Tenure itself with a generated plan
  jepsen-lite replay DIR|PLAN [flags]   run a saved plan again
  jepsen-lite shrink DIR|PLAN [flags]   remove faults from a plan while it still fails
  jepsen-lite check HISTORY [--out DIR] check a saved history
  jepsen-lite mutants [flags]           insert known bugs and verify that each is detected
  jepsen-lite version                   print the version

flags of run with a COMMAND:
  --tenure         COMMAND uses service.Parse, package app, or package embedded with Voters: set its addresses, directory,
                   store and TTL, create its cluster, and wait until it is ready. It inherits no TENURE_ variable
  --work PATTERN   test a worker without requests: a regular expression for the lines that it prints,
                   unbuffered and at least 4 times per TTL, while it works. A group names the key
  --done PATTERN   test jobs: the line at a job's end, while --work matches the one at its start. The group
                   of both is the job's ID. Jobs on different replicas must not overlap
  --late-grants    with --done, also deliver a grant after it has expired. The job must then not start
  --model NAME     what a key is (default set):
                     set       a write adds {value}, and a read returns all values
                     register  a write stores {value}, and a read returns it
                     counter   a write adds 1, and a read returns the sum
                     later     a write schedules work, and a read returns the {value} of all that has run
  --delay D        with --model later, when work is due (default 2 TTLs if a placeholder sends it, else 0)
  --once           with --model later, work that a read returns twice is a violation;
                   with --work, the group is a job's ID, which must not appear twice
  --setup '[METHOD] URL'  creates {key} before its first write; status 409 means that it exists
  --setup-body TEXT       body of that request
  --write '[METHOD] URL'  adds {value} to {key}; status 2xx acknowledges it (default method POST)
  --body TEXT      body of a write (default {value}, or 1 for a counter)
  --refused LIST   statuses that mean that a write was not applied, such as 409 (default none: unknown)
  --read '[METHOD] URL'   returns all values of {key} as text, a JSON array or a JSON object's keys
  --read-body TEXT        body of a read, which makes POST its default method
  --values PATH    where a JSON response has the values, such as .entries.id
  --epoch NAME     header, or JSON path such as .epoch, with the lease's epoch or fencing token (default Tenure-Epoch)
  --owner NAME     header or JSON path with the {name} of the replica that holds that epoch.
                   A service on Tenure reports both automatically; --epoch '' ignores them
  --header 'NAME: VALUE'  request header; repeatable. {env:NAME} takes a secret from the environment
  --server NAME=COMMAND   shell command that starts a fresh lock server or store for each run, behind
                   {relay:NAME}. It has its own {port} or {addr}, {port2} and {dir}; repeatable
  --server NAME=postgres, NAME=redis, NAME=etcd   start that server from its installed programs.
                   PostgreSQL is at postgres://postgres@{relay:NAME}/postgres?sslmode=disable
  --no-server-restart     omit the scenarios that kill and restart these servers
  --relay NAME=HOST:PORT  a server that is already running, which replicas reach at {relay:NAME}; repeatable
  --relay-host IP  where relays listen, for replicas in containers (default 127.0.0.1)
  --init TEXT      shell command that creates the cluster; it runs for r1 until it succeeds.
                   With --tenure, it need only do other work, such as creating tables
  --ready URL      must return 2xx before a new or restarted replica gets requests (default wait 5s after --init)
  --grace D        how long a replica may run after SIGTERM before it is killed (default 10s)
  --replace        rollouts start a replica with a new name, address and directory, and then stop an old one
  --scale N        also scale out to N replicas, and in again
  --upgrade TEXT   the new release's COMMAND, in quotes: upgrade, inject faults into the mixed fleet, roll back
  --power-loss     kills remove unsynced data from {dir}, and kills of all replicas also from {shared};
                   needs Linux, and --out on a file system such as ext4
  --fault-command TEXT    shell command that is a fault of your own, such as a failover of the lock server;
                   it runs three times or more, and must succeed within --start-timeout
  --kill TEXT      shell command that kills a replica instead of a signal, such as 'docker kill {name}';
                   COMMAND may then exit once it has started the replica
  --stop TEXT      shell command that stops a replica gracefully and waits, such as 'docker stop -t -1 {name}'
  --pause TEXT, --resume TEXT   shell commands that freeze a replica and let it continue
  --signal PART    what kills and pauses hit: both, parent (COMMAND) or child (default both)
  --ttl D          TTL of the service's leases (default 2s)
  --replicas N     (default 3)
  --keys LIST      must hold no values (default k1 to k8, or fresh names if those hold values)
  --rate N         requests per second during random faults (default 100)
  --duration D     about how long faults are injected (default 30s). From 30s on, a run has
                   every scenario, and takes as long as they need
  --available D    limit for a takeover, and for recovery after the last fault (default 3 TTLs + 10s)
  --start-timeout D       limit for the service to start (default 1m, or 5s while it responds with 4xx)
  --faults LIST    of partition, slow, throttle, reset, half-open, kill, pause, rollout, server-restart
                   and command (default all)
  --seed N, --plan FILE

placeholders in commands, URLs, bodies and headers:
  {name}               r1, r2, ...
  {addr} {port}        where the replica must listen; {addr2} and {port2} are a second port
  {advertise}          where its peers must reach it, so that partitions work (Linux); also
                       {advertise_port}, and {advertise:r1} for another replica
  {members} {seeds}    all advertised addresses, as r1=HOST:PORT,... and as HOST:PORT,...
  {peers}              r1=HOST:PORT,... with each {addr}; faults do not affect these connections
  {dial}               the same through relays that differ for each replica (any system)
                       For a second port, write {advertise2}, {advertise2:r1}, {members2} and so on.
  {dir} {shared}       the replica's own directory, and one that all replicas share
  {cluster}            a relay to a lease cluster, which is started unless --relay names "cluster"
  {relay:NAME} {relay_port:NAME} {ttl} {ttl_ms}
  {tenant}             stays as it is in COMMAND, for a --route of 'tenure host'
  {base64 TEXT}        in bodies: TEXT with its placeholders, encoded; reads may return numbers that way
  {delay_s} {delay_ms} {due} {due_ms}   in requests: --delay, and the due time in RFC 3339 or Unix ms

flags of run without a COMMAND, which tests Tenure itself:
  --arena NAME     virtual (simulated, in virtual time) or process (real processes) (default virtual)
  --workload LIST  workloads to run: %s;
                   (default contended, plus batches and ttls for some seeds)
  --faults LIST    fault kinds to inject: %s;
                   (default chosen by the seed)
  --duration D     length of the fault phase, in cluster time (default 1m)
  --seed N         seed of the first plan (default random)
  --for D          keep starting runs with consecutive seeds for this long, in real time
  --timed          keep all clocks within the margin, so that claim A is always checked

flags of run and replay:
  --runs N         number of runs; stops at the first violation (default 1)
  --jobs N         concurrent runs (default one per CPU, or 1 with real processes)
  --keep           with --runs or --for, also keep the directories of valid runs
  --out DIR        output directory (default jepsen-lite-out/seed-N, or a new one per replay)

flags of shrink:
  --runs N         runs before a plan counts as passing (default 2)
  --out DIR        output directory (default a new one in the run's directory)

For a service, replay and shrink execute the command in the run's command.json. A command after --
replaces the start command if it has {addr}, {port}, {cluster} or a relay, or if the run had --tenure.
Otherwise it replaces the whole command.

flags of mutants, which must run inside a checkout:
  --arena NAME     virtual or process; lists the mutants that the arena cannot run (default virtual)
  --only LIST      mutants to run (default all)
  --cheapest N     run only the N mutants that are detected fastest
  --out DIR        keep every run in this directory

A LIST is separated by commas, and a repeated list flag adds to the list.

A run writes plan.json, history.jsonl, log/, results.json, junit.xml, summary.md and timeline.html.
A replay repeats the plan but not scheduling or Raft's timeouts, so a rare violation may need --runs.

exit codes:
  0 valid, 1 violation or surviving mutant, 2 unknown (inconclusive), 254 invalid usage,
  255 unreadable input or harness failure
`
