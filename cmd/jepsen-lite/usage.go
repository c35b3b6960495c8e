package main

// Scripts read the values of --workload and --faults between ": " and ";".
const usage = `jepsen-lite injects faults into lease clusters and checks that each key has at most one owner.

usage:
  jepsen-lite run [--seed N] [flags]    generate a plan, run it and check its history
  jepsen-lite replay DIR|PLAN [flags]   run a saved plan again
  jepsen-lite check HISTORY [--out DIR] check a saved history
  jepsen-lite mutants [flags]           insert known bugs and verify that each is detected

flags of run:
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
  --jobs N         concurrent runs (default one per CPU, or 1 in the process arena)
  --keep           with --runs or --for, also keep the directories of valid runs
  --out DIR        output directory (default jepsen-lite-out/seed-N, or a new one per replay)

flags of mutants, which must run inside a checkout:
  --arena NAME     virtual or process; lists the mutants that the arena cannot run (default virtual)
  --only LIST      mutants to run (default all)
  --cheapest N     run only the N mutants that are detected fastest
  --out DIR        keep every run in this directory

A LIST is separated by commas, and a repeated list flag adds to the list.

A run writes plan.json, history.jsonl, log/, results.json, junit.xml and timeline.html. A replay
repeats the plan but not goroutine scheduling or Raft's timeouts, so a rare violation may need --runs.

exit codes:
  0 valid, 1 violation or surviving mutant, 2 unknown (inconclusive), 254 invalid usage,
  255 unreadable input or harness failure
`
