package plan_test

import (
	"encoding/json"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"example.com/tenure/jepsen-lite/check"
	"example.com/tenure/jepsen-lite/plan"
)

func aimed(seed uint64, ttl, duration time.Duration, can ...string) *plan.Plan {
	o := service(3, can...)
	o.Safety, o.Service.TTL, o.Service.Aimed, o.Service.Relays = duration, ttl, true, []string{"cluster", "store"}
	return plan.Draw(seed, o)
}

func TestEveryAimedPlanStartsWithALateWrite(t *testing.T) {
	relayed := 0
	for seed := range uint64(200) {
		ttl, duration := time.Duration(1+seed%10)*time.Second, time.Duration(1+seed)*time.Second
		p := aimed(seed, ttl, duration, plan.KindsOf(plan.Fleet)...)
		if len(p.Aimed) == 0 || p.Aimed[0] != plan.LateWrite || p.Coverage[check.AimedTakeovers] == 0 || p.Coverage[check.AcknowledgedPercent] == 0 {
			t.Fatalf("seed %d: aimed %q, coverage %v", seed, p.Aimed, p.Coverage)
		}
		acquireCrash := 3*ttl + time.Second
		if took := p.AimedTime() + time.Duration(p.Safety); took < duration || took > acquireCrash+max(duration+2*ttl+2*time.Second, 8*ttl+6*time.Second+duration/4) {
			t.Errorf("seed %d: takes %v of %v", seed, took, duration)
		}
		text, err := json.Marshal(p)
		if err != nil {
			t.Fatal(err)
		}
		if read, err := plan.Parse(text); err != nil || !reflect.DeepEqual(read, p) {
			t.Fatalf("seed %d: read %+v, %v", seed, read, err)
		}
		if strings.Contains(string(text), `\u003estore`) {
			relayed++
		}
	}
	if relayed < 50 {
		t.Errorf("%d of 200 plans disrupt the link to the store", relayed)
	}
}

func TestDefaultRunHasEveryScenarioAtAnyTTL(t *testing.T) {
	all := append(plan.KindsOf(plan.Fleet), plan.Rollout, plan.ServerRestart)
	for _, ttl := range []time.Duration{100 * time.Millisecond, 2 * time.Second, 5 * time.Second, 10 * time.Second, 5 * time.Minute} {
		p := aimed(1, ttl, 30*time.Second, all...)
		for _, name := range []string{plan.LateWrite, plan.Overlap, plan.Crash, plan.LateRenewal, plan.LostResponse, plan.LostSession, plan.Rollout, plan.ServerRestart, plan.ServerOutage, plan.AcquireCrash} {
			if !slices.Contains(p.Aimed, name) {
				t.Errorf("TTL %v: %q lacks %s", ttl, p.Aimed, name)
			}
		}
		if err := p.Validate(); err != nil || p.Version != 9 {
			t.Errorf("TTL %v: version %d, error %v", ttl, p.Version, err)
		}
	}
}

func TestPlansThatDisturbAnAcquire(t *testing.T) {
	all, relays := append(plan.KindsOf(plan.Fleet), plan.Rollout), []string{"db"}
	for _, c := range []struct {
		service  plan.Service
		duration time.Duration
		want     string // These are the last scenarios.
	}{
		{plan.Service{Can: all, Relays: relays}, 30 * time.Second, "lost-session acquire-crash rollout"},
		{plan.Service{Can: all, Relays: relays, Jobs: true}, 30 * time.Second, "lost-session waiters lost-acquire acquire-crash rollout"},
		{plan.Service{Can: all, Jobs: true}, 30 * time.Second, "crash late-renewal rollout late-write"},
		{plan.Service{Can: all, Relays: relays, Jobs: true}, 10 * time.Second, "late-write overlap"},
		{plan.Service{Can: all, Relays: relays, Jobs: true, LateGrants: true}, 10 * time.Second, "late-write late-grant overlap"},
		{plan.Service{Can: []string{plan.ServerRestart}, Relays: relays, Jobs: true}, 30 * time.Second, "server-restart server-outage"},
	} {
		s := c.service
		s.Replicas, s.Keys, s.TTL, s.Available, s.Aimed = 3, []string{"k"}, 2*time.Second, time.Minute, true
		p := plan.Draw(1, plan.Options{Safety: c.duration, Service: &s})
		if got := strings.Join(p.Aimed, " "); !strings.HasSuffix(got, c.want) || p.Validate() != nil {
			t.Errorf("%+v: got %q, %v", c, got, p.Validate())
		}
	}
}

// The scenario joins waiters once if resets are selected, and takes no time from the rest of the plan.
func TestPlansWithALostAcquire(t *testing.T) {
	for seed := range uint64(512) {
		has := func(bit int) bool { return seed>>bit&1 == 1 }
		s := &plan.Service{
			Replicas: 3, Keys: []string{"k"}, TTL: 2 * time.Second, Available: time.Minute, Aimed: true,
			Can: []string{plan.KillHolder, plan.PauseHolder}, Jobs: has(0), Upgrade: has(1), LateGrants: has(0) && has(2),
		}
		if has(3) {
			s.Can = append(s.Can, plan.Reset)
		}
		if has(4) {
			s.Can = append(s.Can, plan.Partition)
		}
		if has(5) {
			s.Relays = []string{"db"}
		}
		if has(6) {
			s.Replicas = 1
		}
		duration := []time.Duration{10 * time.Second, 30 * time.Second, time.Minute, 10 * time.Minute}[seed>>7]
		p := plan.Draw(seed, plan.Options{Safety: duration, Service: s})
		rest := *p
		rest.Aimed = slices.DeleteFunc(slices.Clone(p.Aimed), func(name string) bool { return name == plan.LostAcquire })
		want := 0
		if slices.Contains(p.Aimed, plan.Waiters) && has(3) {
			want = 1
		}
		if len(p.Aimed)-len(rest.Aimed) != want || (p.Version == 10) != (want == 1) || p.Validate() != nil {
			t.Errorf("seed %d: version %d, scenarios %q, error %v", seed, p.Version, p.Aimed, p.Validate())
		}
		if random := max(duration-rest.AimedTime(), duration/4); s.Replicas > 1 && time.Duration(p.Safety) != random {
			t.Errorf("seed %d: the random faults last %v, want %v", seed, p.Safety, random)
		}
	}
	if needs := (&plan.Plan{Aimed: []string{plan.LostAcquire}}).Needs(); !slices.Equal(needs, []string{plan.Reset}) {
		t.Errorf("the scenario needs %q, want a reset", needs)
	}
}

func TestScenariosUseOnlyAllowedFaults(t *testing.T) {
	for kind, want := range map[string][]string{
		plan.KillHolder: {plan.Crash}, plan.PauseHolder: {plan.LateWrite, plan.Overlap}, plan.Partition: {plan.LateRenewal}, plan.Slow: nil,
		plan.Reset: {plan.LostResponse}, plan.HalfOpen: {plan.LostSession},
	} {
		p := aimed(1, time.Second, time.Minute, kind)
		if got := slices.Compact(slices.Sorted(slices.Values(p.Aimed))); !slices.Equal(got, want) || !slices.Equal(p.Needs(), []string{kind}) {
			t.Errorf("%s: aimed %q and needs %q, want %q", kind, got, p.Needs(), want)
		}
	}
}

func TestPlansOfDeployments(t *testing.T) {
	all := append(plan.KindsOf(plan.Fleet), plan.Rollout)
	for _, c := range []struct {
		service plan.Service
		want    string
	}{
		{plan.Service{Can: all, TTL: 2 * time.Second}, "late-write overlap crash late-renewal rollout late-write"},
		{plan.Service{Can: all, TTL: 10 * time.Second, Rollout: true}, "late-write overlap crash late-renewal rollout"},
		{plan.Service{Can: []string{plan.Partition}, TTL: 10 * time.Second, Rollout: true}, "late-renewal late-renewal"},
		{plan.Service{Can: []string{plan.Rollout}, TTL: 20 * time.Second, Scale: true}, "rollout scale"},
		{plan.Service{Can: all, TTL: 5 * time.Second, Upgrade: true}, "upgrade late-write overlap crash late-renewal upgrade late-write crash upgrade rollback"},
	} {
		c.service.Replicas, c.service.Keys, c.service.Available, c.service.Aimed = 3, []string{"k"}, time.Minute, true
		p := plan.Draw(1, plan.Options{Safety: 30 * time.Second, Service: &c.service})
		isNew := slices.ContainsFunc(p.Aimed, plan.IsDeployment)
		if got := strings.Join(p.Aimed, " "); got != c.want || p.Validate() != nil || (p.Version == 5) != isNew {
			t.Errorf("got %s in version %d and the error %v, want %s", got, p.Version, p.Validate(), c.want)
		}
	}
}

func TestEditedPlansGetUsefulErrors(t *testing.T) {
	const text = `{"version": 2, "arena": "fleet", "replicas": 3, "keys": 1, "names": ["k"],
"ttl": "1s", "safety": "9s", "available": "9s", "relays": ["store"],
"kinds": ["partition"], "aimed": ["crash"],
"faults": [{"kind": "partition", "at": "1s", "for": "1s", "targets": ["r1>store"]}
]}`
	if _, err := plan.Parse([]byte(text)); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ old, edited, want string }{
		{"]}\n]", "]},\n]", "line 5: invalid character ']' looking for beginning of value: remove the comma before it"},
		{"\n]}", "\n", "line 4: unexpected EOF"},
		{`"kinds": ["partition"]`, `"kinds": 3`, "line 3: json: cannot unmarshal"},
		{`"at"`, `"when"`, `line 4: json: unknown field "when"`},
		{`"safety": "9s"`, `"safety": "long"`, `line 2: time: invalid duration "long"`},
		{`"kind": "partition"`, `"kind": "half-open"`, `add it to "kinds"`},
		{`["crash"]`, `["fire"]`, "invalid aimed[0] fire: must be late-write,"},
		{`["store"]`, `["r2"]`, `invalid relays "r2"`},
		{"r1>store", "r1>cache", "invalid faults[0].targets"},
		{`"version": 2`, `"version": 1`, "invalid version 1: must be 2"},
		{`"version": 2`, `"version": 11`, "invalid version 11: must be from 1 to 10"},
		{`["crash"]`, `["lost-acquire"]`, "invalid version 2: must be 10 in a plan with lost-acquire"},
		{`["crash"]`, `["waiters"]`, "invalid version 2: must be 9 in a plan with waiters"},
		{`["crash"]`, `["server-restart"]`, "invalid version 2: must be 8 in a plan with server-restart"},
		{`["crash"]`, `["command"]`, "invalid version 2: must be 7 in a plan with command"},
		{`["crash"]`, `["upgrade"]`, "invalid version 2: must be 5 in a plan with upgrade"},
		{`["crash"]`, `["lost-session"]`, "invalid version 2: must be 3 in a plan with lost-session"},
		{`"replicas": 3`, `"replicas": 1`, "must be at least 2"},
	} {
		if _, err := plan.Parse([]byte(strings.Replace(text, c.old, c.edited, 1))); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%q: got %v, want %q", c.edited, err, c.want)
		}
	}
}

// Only a plan with power failures needs the new version, and one replica is enough for them.
func TestPowerLossIsPartOfThePlan(t *testing.T) {
	for _, replicas := range []int{1, 3} {
		service := &plan.Service{Replicas: replicas, Keys: []string{"k"}, TTL: time.Second, Available: time.Minute, Can: []string{plan.KillHolder}, Aimed: true}
		if p := plan.Draw(1, plan.Options{Service: service}); p.Version >= 6 || p.PowerLoss || slices.Contains(p.Aimed, plan.PowerLoss) {
			t.Errorf("%d replicas: a default plan has version %d and the scenarios %q", replicas, p.Version, p.Aimed)
		}
		service.PowerLoss = true
		p := plan.Draw(1, plan.Options{Service: service})
		if err := p.Validate(); err != nil || p.Version != 6 || p.Aimed[0] != plan.PowerLoss {
			t.Errorf("%d replicas: version %d, scenarios %q, error %v", replicas, p.Version, p.Aimed, err)
		}
		old, unset := *p, *p
		old.Version = 5
		unset.PowerLoss = false
		if old.Validate() == nil || unset.Validate() == nil {
			t.Errorf("%d replicas: the scenario must need version 6 and power_loss", replicas)
		}
	}
}

func TestCommandIsPartOfThePlan(t *testing.T) {
	for _, replicas := range []int{1, 3} {
		service := &plan.Service{
			Replicas: replicas, Keys: []string{"k"}, TTL: time.Second, Available: time.Minute, Aimed: true,
			Can: []string{plan.KillHolder, plan.Command}, Command: true, PowerLoss: true,
		}
		p := plan.Draw(1, plan.Options{Service: service})
		if err := p.Validate(); err != nil || p.Version != 7 || !slices.Contains(p.Aimed, plan.Command) || slices.Contains(p.Kinds, plan.Command) {
			t.Errorf("%d replicas: version %d, scenarios %q, kinds %q, error %v", replicas, p.Version, p.Aimed, p.Kinds, err)
		}
	}
}
