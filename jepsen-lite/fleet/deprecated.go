package fleet

import (
	"encoding/json"
	"time"

	"example.com/tenure/jepsen-lite/history"
	"example.com/tenure/jepsen-lite/plan"
)

// Names and limits of fleet plans.
//
// Deprecated: Use the constants of package plan.
const (
	Name        = plan.Fleet
	Owner       = plan.Owner
	Version     = 1
	MaxReplicas = 9
	MaxKeys     = 1000
	MaxTTL      = time.Hour
	MaxLength   = 24 * time.Hour
)

// Kinds returns the fault kinds that apply to a fleet.
//
// Deprecated: Use [plan.KindsOf].
func Kinds() []string { return plan.KindsOf(plan.Fleet) }

// Progress counts what a run has done so far.
//
// Deprecated: Use [history.Progress].
type Progress struct {
	Elapsed                                   time.Duration
	Operations, Acknowledged, Faults, Changes int
}

// Options describe the fleet for which [Draw] generates a plan.
//
// Deprecated: Use [plan.Service].
type Options struct {
	Replicas          int
	Keys              []string
	TTL               time.Duration
	Safety, Available time.Duration
	Kinds             []string
	Owners, Lists     bool
}

// A Plan is a fleet plan in the first release's format, which [plan.Parse] reads.
//
// Deprecated: Use [plan.Plan].
type Plan struct {
	Version   int            `json:"version"`
	Arena     string         `json:"arena"`
	Seed      uint64         `json:"seed"`
	Replicas  int            `json:"replicas"`
	Keys      []string       `json:"keys"`
	TTL       plan.Duration  `json:"ttl"`
	Safety    plan.Duration  `json:"safety"`
	Available plan.Duration  `json:"available"`
	Kinds     []string       `json:"kinds"`
	Faults    []plan.Fault   `json:"faults"`
	Coverage  map[string]int `json:"coverage,omitempty"`
}

// Draw generates the plan for a seed.
//
// Deprecated: Use [plan.Draw].
func Draw(seed uint64, o Options) *Plan {
	s := &plan.Service{Replicas: o.Replicas, Keys: o.Keys, TTL: o.TTL, Available: o.Available, Owners: o.Owners, Lists: o.Lists}
	for _, kind := range o.Kinds {
		s.Can = append(s.Can, plan.FleetKind(kind))
	}
	return fromPlan(plan.Draw(seed, plan.Options{Safety: o.Safety, Service: s}))
}

// ReadFile reads and validates a fleet plan.
//
// Deprecated: Use [plan.ReadFile].
func ReadFile(path string) (*Plan, error) { return fromParsed(plan.ReadFile(path)) }

// Parse parses and validates a fleet plan.
//
// Deprecated: Use [plan.Parse].
func Parse(text []byte) (*Plan, error) { return fromParsed(plan.Parse(text)) }

// Validate reports the first invalid value.
func (p *Plan) Validate() error {
	_, err := p.convert()
	return err
}

// WriteFile validates the plan and writes it in the current format.
func (p *Plan) WriteFile(path string) error {
	converted, err := p.convert()
	if err != nil {
		return err
	}
	return converted.WriteFile(path)
}

// Terms returns the terms under which a run of the plan is checked.
func (p *Plan) Terms() history.Terms {
	return history.Terms{
		Seed: p.Seed, Arena: Name, TTL: time.Duration(p.TTL), Timed: true, Available: time.Duration(p.Available), Coverage: p.Coverage,
	}
}

func (p *Plan) convert() (*plan.Plan, error) {
	if p.Arena != Name {
		return nil, invalid("arena", p.Arena, "%q", Name)
	}
	text, err := json.Marshal(p)
	if err != nil {
		return nil, err
	}
	return plan.Parse(text)
}

func fromParsed(p *plan.Plan, err error) (*Plan, error) {
	if err != nil {
		return nil, err
	}
	if p.Arena != Name {
		return nil, invalid("arena", p.Arena, "%q", Name)
	}
	return fromPlan(p), nil
}

func fromPlan(p *plan.Plan) *Plan {
	return &Plan{
		Version: Version, Arena: p.Arena, Seed: p.Seed, Replicas: p.Replicas, Keys: p.Names,
		TTL: p.TTL, Safety: p.Safety, Available: p.Available, Kinds: p.Kinds, Faults: p.Faults, Coverage: p.Coverage,
	}
}
