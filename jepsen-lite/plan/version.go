package plan

import "slices"

// newestVersion is the newest plan format. Only a plan that needs it has it, so that earlier
// releases can run the other plans.
const newestVersion = 3

// newestName returns a scenario or fault kind of the plan that needs newestVersion, or "".
func (p *Plan) newestName() string {
	for _, name := range []string{LostResponse, LostSession, NoInbound} {
		if slices.Contains(p.Aimed, name) || slices.Contains(p.Kinds, name) {
			return name
		}
	}
	return ""
}

func (p *Plan) raiseVersion() {
	if p.newestName() != "" {
		p.Version = newestVersion
	}
}

func (p *Plan) validateVersion() error {
	switch name := p.newestName(); {
	case p.Version < Version || p.Version > newestVersion:
		return invalid("version", p.Version, "from %d to %d", Version, newestVersion)
	case name != "" && p.Version < newestVersion:
		return invalid("version", p.Version, "%d in a plan with %s", newestVersion, name)
	case p.Version == aimedVersion && p.Arena != Fleet:
		return invalid("version", p.Version, "%d or %d outside the arena %s", Version, newestVersion, Fleet)
	}
	return nil
}
