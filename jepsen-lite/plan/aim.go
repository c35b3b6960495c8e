package plan

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"example.com/tenure/jepsen-lite/check"
)

// The scenarios of [Plan.Aimed]. Each one finds an owner, injects a fault while it is
// serving, and waits for another replica to take over.
const (
	// LateWrite pauses an owner with writes in flight. After the successor has
	// acknowledged a write, the old owner resumes and the keys are reopened.
	LateWrite = "late-write"
	// Overlap resumes a paused owner while its successor is opening the keys.
	Overlap = "overlap"
	// LateRenewal delays the responses to an owner, isolates it, and keeps reading from it.
	LateRenewal = "late-renewal"
	// Crash kills an owner with direct and forwarded writes in flight.
	Crash = "crash"
	// LostResponse loses the responses to writes that an owner's store has applied.
	LostResponse = "lost-response"
	// LostSession closes an owner's connections at its servers only, and keeps reading from it.
	LostSession = "lost-session"
)

// These scenarios of [Plan.Aimed] stop replicas gracefully and start others, under writes.
const (
	// Rollout restarts or replaces each replica in turn. It is also the kind of fault of all
	// these scenarios, which is never injected at a random moment.
	Rollout = "rollout"
	// Upgrade moves one replica to the new release.
	Upgrade = "upgrade"
	// Rollback moves each upgraded replica back to the old release.
	Rollback = "rollback"
	// Scale adds replicas, and removes as many.
	Scale = "scale"
)

// PowerLoss is the scenario that kills all replicas under writes, and also removes the unsynced
// data in their shared directory. It needs [Plan.PowerLoss].
const PowerLoss = "power-loss"

// Command is the scenario that runs the user's own command as a fault. It is also the kind of that
// fault, which is never injected at a random moment.
const Command = "command"

// ServerRestart is the scenario that kills and restarts each server that the run has started. It is also
// the kind of that fault, which is never injected at a random moment.
const ServerRestart = "server-restart"

// These scenarios of [Plan.Aimed] disturb the replicas that ask a server for a lock.
const (
	// Waiters lets the sessions of the replicas that wait for a job expire, and then loses the response that grants the lock.
	Waiters = "waiters"
	// LostAcquire loses the response to the first request of an acquire, and then to the second, while the replica keeps its session.
	LostAcquire = "lost-acquire"
	// AcquireCrash kills the owner, and then each standby between two steps of its acquire.
	AcquireCrash = "acquire-crash"
	// ServerOutage is like [ServerRestart], but the server stays down for 1.5 TTLs.
	ServerOutage = "server-outage"
	// LateGrant delivers a renewal and a grant after another replica has started a job.
	LateGrant = "late-grant"
)

// fullRun is the duration from which a plan has every scenario, whatever the TTL is. It is the default of a run.
const fullRun = 30 * time.Second

// commandRounds is how often a plan has [Command] and [ServerRestart] at least. Their effect depends on where they fall between two renewals.
const commandRounds = 3

// IsDeployment reports whether a scenario is one of [Rollout], [Upgrade], [Rollback] and [Scale].
func IsDeployment(scenario string) bool {
	return scenario == Rollout || scenario == Upgrade || scenario == Rollback || scenario == Scale
}

// ClusterRelay is the name in [Plan.Relays] of a standalone lease cluster. Aimed
// scenarios expect it to hold the leases. Any other relay may hold leases, data or both.
const ClusterRelay = "cluster"

// aimedVersion is the format of plans that have aimed scenarios or relays.
const aimedVersion = 2

// maxAimed limits the scenarios of one plan.
const maxAimed = 10_000

// A scenario describes an entry of [Plan.Aimed].
type scenario struct {
	name string
	kind string        // the fault that it needs, or "" if plans do not use it to fill their time
	ttls time.Duration // about how many TTLs it waits
	// optional is set if a correct service may have no takeover, because its
	// renewals need not pass through a relay.
	optional bool
	relayed  bool // it needs a server behind a relay
}

// scenarios are in the order in which plans use them.
var scenarios = []scenario{
	{name: LateWrite, kind: PauseHolder, ttls: 2},
	{name: Overlap, kind: PauseHolder, ttls: 1},
	{name: Crash, kind: KillHolder, ttls: 1},
	{name: LateRenewal, kind: Partition, ttls: 2, optional: true},
	{name: LostResponse, kind: Reset, ttls: 2, optional: true, relayed: true},
	{name: LostSession, kind: HalfOpen, optional: true, relayed: true},
	{name: Rollout, kind: Rollout, ttls: 2, optional: true},
	{name: Upgrade, ttls: 1, optional: true},
	{name: Rollback, ttls: 2, optional: true},
	{name: Scale, ttls: 2, optional: true},
	{name: PowerLoss, ttls: 2, optional: true},
	{name: Command, ttls: 1, optional: true},
	{name: ServerRestart, ttls: 1, optional: true},
	{name: ServerOutage, ttls: 2, optional: true},
	{name: Waiters, ttls: 4, optional: true},
	{name: LostAcquire, ttls: 3, optional: true},
	{name: AcquireCrash, ttls: 3, optional: true},
	{name: LateGrant, ttls: 4, optional: true},
}

func scenarioOf(name string) (scenario, bool) {
	i := slices.IndexFunc(scenarios, func(s scenario) bool { return s.name == name })
	if i < 0 {
		return scenario{}, false
	}
	return scenarios[i], true
}

// aim fills about three quarters of the plan's duration with scenarios, or half of it
// in a run longer than a minute. The rest, and at least a quarter, is for random faults.
// A [fullRun] gets longer if its scenarios do not fit.
func (d *drawing) aim() {
	p := d.plan
	possible := slices.DeleteFunc(slices.Clone(scenarios), func(s scenario) bool {
		return !slices.Contains(d.service.Can, s.kind) || s.relayed && len(p.Relays) == 0 || s.name == Rollout && d.service.Upgrade
	})
	var power []string
	if p.PowerLoss && slices.Contains(d.service.Can, KillHolder) {
		power = []string{PowerLoss}
	}
	var commands []string
	if d.service.Command {
		commands = slices.Repeat([]string{Command}, commandRounds)
	}
	if slices.Contains(d.service.Can, ServerRestart) {
		commands = append(commands, slices.Repeat([]string{ServerRestart}, commandRounds)...)
		commands = append(commands, ServerOutage)
	}
	if len(commands) > 0 && len(possible) == 0 { // the first then fills the plan's duration
		command, _ := scenarioOf(commands[0])
		possible = []scenario{command}
	}
	if p.Replicas < 2 {
		p.Aimed = slices.Concat(power, commands, power)
		return
	}
	total := time.Duration(p.Safety)
	budget := max(min(total, time.Minute)*3/4, total/2)
	var used time.Duration
	for i := 0; (used < budget || total >= fullRun && i < len(possible)) && i < maxAimed-4*MaxNodes && len(possible) > 0; i++ {
		s := possible[i%len(possible)]
		p.Aimed = append(p.Aimed, s.name)
		used += s.takes(p.TTL)
	}
	p.Aimed = slices.Insert(p.Aimed, max(0, len(p.Aimed)-1), d.acquireScenarios(total)...) // A run may add a late write after a final rollout.
	p.Aimed = slices.Concat(power, p.Aimed, commands, power)
	if d.service.Upgrade {
		p.Aimed = upgradeAround(p.Aimed, p.Replicas)
	} else if d.service.Rollout && slices.Contains(d.service.Can, Rollout) && !slices.Contains(p.Aimed, Rollout) {
		p.Aimed = append(p.Aimed, Rollout)
	}
	if d.service.Scale {
		p.Aimed = append(p.Aimed, Scale)
	}
	p.Safety = Duration(max(total-p.AimedTime(), total/4, time.Second))
	// This scenario comes on top of the duration, so that it takes no time from the random faults.
	if i := slices.Index(p.Aimed, Waiters); i >= 0 && slices.Contains(d.service.Can, Reset) {
		p.Aimed = slices.Insert(p.Aimed, i+1, LostAcquire)
	}
}

// acquireScenarios returns the scenarios that hold an acquire in a relay. A plan has each of them once.
func (d *drawing) acquireScenarios(total time.Duration) (names []string) {
	s := d.service
	if len(s.Relays) == 0 || !slices.Contains(s.Can, Partition) {
		return nil
	}
	if total >= fullRun && s.Jobs {
		names = append(names, Waiters)
	}
	if s.LateGrants {
		names = append(names, LateGrant)
	}
	if total >= fullRun && slices.Contains(s.Can, KillHolder) {
		names = append(names, AcquireCrash)
	}
	return names
}

// upgradeAround runs the scenarios while one replica is upgraded, and the two that move keys most
// reliably again while only one is not. The fleet then finishes the upgrade, and rolls back.
func upgradeAround(aimed []string, replicas int) []string {
	again := slices.DeleteFunc([]string{LateWrite, Crash}, func(name string) bool { return !slices.Contains(aimed, name) })
	return slices.Concat([]string{Upgrade}, aimed, slices.Repeat([]string{Upgrade}, replicas-2), again, []string{Upgrade, Rollback})
}

func (s scenario) takes(ttl Duration) time.Duration { return s.ttls*time.Duration(ttl) + time.Second }

// AimedTime estimates how long the plan's aimed scenarios take on an idle machine.
func (p *Plan) AimedTime() (sum time.Duration) {
	for _, name := range p.Aimed {
		s, _ := scenarioOf(name)
		sum += s.takes(p.TTL)
	}
	return sum
}

// requireTakeovers requires a takeover in each kind of scenario that pauses or kills an
// owner, and that enough writes are acknowledged.
func (p *Plan) requireTakeovers() {
	p.Version = aimedVersion
	for _, s := range scenarios {
		if !s.optional && slices.Contains(p.Aimed, s.name) {
			p.Coverage[check.AimedTakeovers]++
		}
	}
	// A service that does not forward requests refuses all but one write in Replicas.
	p.Coverage[check.AcknowledgedPercent] = 30 / max(3, p.Replicas)
}

// relayGrudge draws the links between one or all replicas and one of the plan's relays.
func (d *drawing) relayGrudge() []string {
	relay := []string{d.plan.Relays[d.rng.IntN(len(d.plan.Relays))]}
	replicas := [][]string{{Owner}, {Owner}, d.some(d.replicas(), 1), d.replicas()}[d.rng.IntN(4)]
	return [][]string{links(replicas, relay), links(relay, replicas), both(replicas, relay)}[d.rng.IntN(3)]
}

var (
	relayName   = regexp.MustCompile(`^[a-z][a-z0-9_-]{0,31}$`)
	reservedFor = regexp.MustCompile(`^([nr][0-9]+|` + Owner + `|` + Leader + `)$`)
)

// scenarioNames lists the scenarios for an error message.
func scenarioNames() string {
	var names []string
	for _, s := range scenarios {
		names = append(names, s.name)
	}
	last := len(names) - 1
	return strings.Join(names[:last], ", ") + " or " + names[last]
}

// validateAimed checks the fields that were added in aimedVersion.
func (p *Plan) validateAimed() error {
	switch {
	case len(p.Aimed)+len(p.Relays) == 0 && !p.PowerLoss:
		return nil
	case p.Arena != Fleet:
		return invalid("arena", p.Arena, "%q in a plan with aimed, relays or power_loss", Fleet)
	case p.Version < aimedVersion:
		return invalid("version", p.Version, "%d in a plan with aimed or relays", aimedVersion)
	case len(p.Aimed) > maxAimed:
		return invalid("aimed", fmt.Sprintf("with %d entries", len(p.Aimed)), "at most %d", maxAimed)
	case slices.Contains(p.Aimed, PowerLoss) && !p.PowerLoss:
		return invalid("power_loss", false, "true in a plan with the scenario %s", PowerLoss)
	case p.Replicas < 2 && slices.ContainsFunc(p.Aimed, func(name string) bool {
		return !slices.Contains([]string{PowerLoss, Command, ServerRestart, ServerOutage}, name)
	}):
		return invalid("replicas", p.Replicas, "at least 2 in a plan with aimed")
	}
	for i, name := range p.Aimed {
		if _, known := scenarioOf(name); !known {
			return invalid(fmt.Sprintf("aimed[%d]", i), name, "%s", scenarioNames())
		}
	}
	for _, name := range p.Relays {
		if !relayName.MatchString(name) || reservedFor.MatchString(name) {
			return invalid("relays", fmt.Sprintf("%q", name), "a lowercase name of up to 32 characters that is not a node's or a replica's")
		}
	}
	return nil
}

// Needs returns the kinds of faults that a run of the plan cannot do without.
func (p *Plan) Needs() []string {
	needs := slices.Clone(p.Kinds)
	for _, s := range scenarios {
		if s.kind != "" && slices.Contains(p.Aimed, s.name) && !slices.Contains(needs, s.kind) {
			needs = append(needs, s.kind)
		}
	}
	if slices.Contains(p.Aimed, AcquireCrash) && !slices.Contains(needs, KillHolder) {
		needs = append(needs, KillHolder)
	}
	if slices.Contains(p.Aimed, LostAcquire) && !slices.Contains(needs, Reset) {
		needs = append(needs, Reset)
	}
	return needs
}
