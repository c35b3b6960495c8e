package report

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
)

// Each likely cause has a line for the mistake, and a line for its fix.
const (
	ownDeadline = "\nStop within one TTL of sending the last successful renewal,\nor when the lock's context is cancelled."
	noResponse  = "the old owner kept working while its renewals got no response." + ownDeadline
	lostSession = "the old owner kept working after its connection broke.\nStop at your own deadline. If the lock has no TTL, fence each write."
	forgotten   = "the server lost the lock or data, or a replica mishandled an error.\nTreat each error as an unknown outcome. If you have configured the\nserver yourself, make it store each write before it responds."
	noExclusion = "the lock did not keep the second replica out.\nUse one lock for all replicas, and hold it until the work ends."
	takingTurns = "\nIf each line is a job of its own, match the job's end with --done."
	bystander   = "a waiting replica took a held lock when a third replica left.\nAcquire atomically, and check who holds the lock after each wait."

	outlastingLock = "the job outlasted its lock.\nRenew the lock while the job runs, and stop if a renewal fails."
	expiredWaiter  = "a waiter took the lock although its own session had expired.\nAfter each wait, check on the server that the lock is yours."
	expiredGrant   = "a job started on a grant or renewal that had expired on its way.\nCount the TTL from the request, and check it before the job starts."
	blindRelease   = "a late job released a lock that another replica held by then.\nCompare the lock's owner and delete the lock in one atomic step."

	lateOverwrite = "the store accepted a write from an old owner.\nCheck the epoch (a fencing token) atomically with each write.\nWith sqlfence, write through the transaction of Tx."
	lateResponse  = "the old owner responded after its lease had expired.\nCheck the lease after each read or write, before you respond."
	staleCopy     = "a replica responded from an outdated copy.\nCheck the lease for reads too, and reload a key after each acquire."
	lostWrite     = "the write was not durable, or a replica used an outdated copy.\nStore it before you respond, fence it, and reload after an acquire."
	noRecovery    = "the program does not recover from this fault, or recovers slowly.\nSee log/. If it needs longer, raise --available (Config.Available)."
)

// ruleCauses has the likely cause of a violation whose history shows no more specific one.
var ruleCauses = map[string]string{
	"K1":      noExclusion,
	"K2":      noRecovery,
	"K3":      "a replica repeated a finished job, which no lock prevents.\nRecord each job's ID in your store, atomically with its effect.",
	"K4":      noExclusion,
	"L1":      noRecovery,
	"R1":      "the work was not stored, or no replica loaded it after a takeover.\nStore it before you respond, and load it without a request.",
	"R2":      "the due time was lost or rounded, or differs from --delay.\nStore it with the work, and check it before the work runs.",
	"S2":      "the epoch's counter was reset, or each replica has its own.\nRaise one durable counter atomically with each grant.",
	"W2":      lostWrite,
	"W3":      "a refused write took effect, or another run shares the store.\nUse --refused (ErrRefused) only for writes that cannot take effect.",
	"W5":      lostWrite,
	"W7":      "a retry or a new owner repeated what had already been applied.\nStore an idempotency key atomically with each effect.",
	"W9":      lateOverwrite,
	"conduct": "the replica cannot start with what its last process left behind.\nSee the end of its log.",
}

// stallCauses has the likely cause of work that does not resume after a scenario.
var stallCauses = map[string]string{
	plan.Waiters:      "an acquire that failed has left the lock blocked.\nAfter an error, release the lock, or stop renewing its session.",
	plan.LostAcquire:  "an acquire lost a response, and its entry still blocks the lock.\nAfter an error, find and remove that entry, or end its session.",
	plan.AcquireCrash: "a replica died in its acquire, and left a lock without an expiry.\nSet the lock and its TTL in one atomic step.",
	plan.ServerOutage: "the replicas gave up after a series of errors, or retry too rarely.\nRetry until the server responds, and limit the delay between tries.",
}

// forgetfulRules are those that a correct program breaks if its server loses data.
var forgetfulRules = []string{"K3", "R1", "S2", "W2", "W5"}

// faultWords says what a kind of fault does to a replica, and which mistake then lets two workers overlap.
var faultWords = map[string]struct{ effect, cause string }{
	plan.Partition:     {"could not reach", noResponse},
	plan.Slow:          {"had a slow link to", noResponse},
	plan.Throttle:      {"had a slow link to", noResponse},
	plan.Reset:         {"lost its connections to", lostSession},
	plan.HalfOpen:      {"silently lost its connections to", lostSession},
	plan.PauseHolder:   {"was paused", "the old owner resumed its work after its lock had expired." + ownDeadline},
	plan.KillHolder:    {"was killed", noExclusion},
	plan.Rollout:       {"was redeployed", "the old owner gave up its lock before its work had stopped.\nOn SIGTERM, keep renewing until the work ends, and then release."},
	plan.Command:       {"the fault command ran", forgotten},
	plan.ServerRestart: {"was killed and restarted", forgotten},
}

// A suspect is the fault that most likely led to a violation.
type suspect struct {
	history.Span
	victim   string // the replica at its centre, or else its first target
	involved bool   // the victim's lines prove the violation
}

var replicaName = regexp.MustCompile(`^r\d+$`)

// newSuspect finds a fault's victim, which is the replica that most of its targets name.
func newSuspect(s history.Span, workers []string) *suspect {
	hosts := strings.Split(strings.Join(s.Event.Targets, ">"), ">")
	counts := make(map[string]int)
	for _, host := range slices.Concat(hosts, hosts, workers) { // workers only break ties
		if replicaName.MatchString(host) {
			counts[host]++
		}
	}
	victim := slices.MaxFunc(hosts, func(a, b string) int { return cmp.Compare(counts[a], counts[b]) })
	return &suspect{s, victim, slices.Contains(workers, victim)}
}

// suspectAt returns the last fault that was active by t, or nil. Among those of the last half TTL, it prefers one
// that hit one of the workers, and then the latest.
func (d *diagnoser) suspectAt(t time.Duration, workers ...string) (found *suspect) {
	recent := t - d.Terms.TTL/2
	for _, s := range slices.Backward(d.Faults) {
		if s.From > t || !canCause(&s) || found != nil && s.To < min(found.To, recent) {
			continue
		}
		next := newSuspect(s, workers)
		if found == nil || found.To < min(s.To, recent) || next.involved && !found.involved {
			found = next
		}
	}
	return found
}

// scenario names the part of the plan that the fault belongs to.
func (s *suspect) scenario() string {
	if s == nil {
		return "no fault"
	}
	return cmp.Or(s.Event.Msg, "a random "+strings.TrimSuffix(s.Event.F, "-holder"))
}

// String returns a sentence such as "r3 could not reach db (late-renewal)".
func (s *suspect) String() string {
	var far []string // the other ends of the victim's links
	for _, link := range s.Event.Targets {
		if ends := strings.Split(link, ">"); slices.Contains(ends, s.victim) {
			far = append(far, slices.DeleteFunc(ends, func(end string) bool { return end == s.victim })...)
		}
	}
	slices.Sort(far)
	if servers := slices.DeleteFunc(slices.Clone(far), replicaName.MatchString); len(servers) > 0 {
		far = servers // replicas that share a server may never connect to each other
	}
	words := fmt.Sprint(s.victim, " ", cmp.Or(faultWords[s.Event.F].effect, "had the fault "+s.Event.F), " ", short(slices.Compact(far)))
	return fmt.Sprintf("%s (%s)", strings.TrimSpace(words), s.scenario())
}
