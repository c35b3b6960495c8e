package plan

import "slices"

// newestVersion is the newest plan format. A plan has the oldest version that fits it, so that
// earlier releases can run it.
const newestVersion = 10

// scenarioVersions has the scenarios that need a later version than aimedVersion.
var scenarioVersions = map[string]int{
	LostResponse: 3, LostSession: 3, Rollout: 5, Upgrade: 5, Rollback: 5, Scale: 5, Command: 7, ServerRestart: 8,
	Waiters: 9, AcquireCrash: 9, ServerOutage: 9, LateGrant: 9, LostAcquire: 10,
}

// neededVersion returns the highest version that a scenario or fault kind of the plan needs,
// and its name.
func (p *Plan) neededVersion() (version int, neededBy string) {
	if p.PowerLoss {
		version, neededBy = 6, "power_loss"
	}
	for _, name := range slices.Concat(p.Aimed, p.Kinds) {
		k, _ := kindOf(name)
		if needed := max(k.version, scenarioVersions[name]); needed > version {
			version = needed
			neededBy = name
		}
	}
	return version, neededBy
}

func (p *Plan) raiseVersion() {
	needed, _ := p.neededVersion()
	p.Version = max(p.Version, needed)
}

func (p *Plan) validateVersion() error {
	switch needed, name := p.neededVersion(); {
	case p.Version < Version || p.Version > newestVersion:
		return invalid("version", p.Version, "from %d to %d", Version, newestVersion)
	case p.Version < needed:
		return invalid("version", p.Version, "%d in a plan with %s", needed, name)
	case p.Version == aimedVersion && p.Arena != Fleet:
		return invalid("version", p.Version, "%d, or from %d to %d, outside the arena %s", Version, aimedVersion+1, newestVersion, Fleet)
	}
	return nil
}
