package mutants

import (
	"cmp"
	"embed"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"example.com/tenure/jepsen-lite/check"
	"example.com/tenure/jepsen-lite/plan"
)

//go:embed defects/*.txt plans/*.json
var files embed.FS

// A Defect is something that may be wrong with the product.
type Defect struct {
	Name    string
	What    string   // is broken, in a few words
	Changes []Change // of the source, that break it
	Expects []string // the checkers of which at least one should see it
	Seeds   int      // that are tried, from 1
	// Stories names the folder of the package whose stories expose the defect,
	// for code that nothing in an arena reaches yet; "" if a plan does.
	Stories string
	// Story is the one of them that is told; "" is all.
	Story string
	// Virtual says why the defect shows in the virtual arena only, "" if it does
	// with real processes as well.
	Virtual string
	// Takes is how long it took to catch it when that was last measured,
	// without building; 0 is unknown.
	Takes time.Duration

	test     string // the test function to run in package Stories; "" is TestStories
	draw     plan.Options
	keys     int // in place of what the seed draws, if not 0
	replicas int // likewise, if it is more than that
	snapshot uint64
	fixed    *plan.Plan // in place of all that is drawn, but for the seed
}

// A Change is one replacement in a package of the module.
type Change struct {
	Package       string // its folder, from the module's root, with slashes
	Find, Replace string // Find stands in its files exactly once
	File          string // optional: search only this file, given from the module's root, instead of Package
}

// Unless a defect says otherwise.
const (
	defaultSeeds    = 30
	defaultDuration = 40 * time.Second
)

// All returns every defect, by name.
func All() ([]Defect, error) {
	names, err := fs.Glob(files, "defects/*.txt")
	if err != nil {
		return nil, err
	}
	var all []Defect
	for _, file := range names {
		text, err := files.ReadFile(file)
		if err != nil {
			return nil, err
		}
		d, err := parse(string(text))
		if err != nil {
			return nil, fmt.Errorf("defect %s: %w", file, err)
		}
		d.Name = strings.TrimSuffix(path.Base(file), ".txt")
		all = append(all, *d)
	}
	return all, nil
}

// Cheapest returns the n defects that are caught soonest, by name. Those of
// which that is unknown come last.
func Cheapest(all []Defect, n int) []Defect {
	sorted := slices.Clone(all)
	slices.SortStableFunc(sorted, func(a, b Defect) int {
		return cmp.Or(-cmp.Compare(min(a.Takes, 1), min(b.Takes, 1)), cmp.Compare(a.Takes, b.Takes))
	})
	sorted = sorted[:min(n, len(sorted))]
	slices.SortFunc(sorted, func(a, b Defect) int { return cmp.Compare(a.Name, b.Name) })
	return sorted
}

// Arena names where the defect is tried.
func (d *Defect) Arena() string {
	if d.Stories != "" {
		return Stories + " of " + d.Stories
	}
	return d.Plan(1).Arena
}

// Faults names the kinds of faults of the defect's plans.
func (d *Defect) Faults() []string {
	if d.Stories != "" {
		return nil
	}
	return d.Plan(1).Kinds
}

// Plan returns the plan of a seed. It calls for no coverage: whether the defect
// is seen is all that matters.
func (d *Defect) Plan(seed uint64) *plan.Plan {
	if d.fixed != nil {
		p := *d.fixed
		p.Seed, p.Coverage = seed, nil
		return &p
	}
	p := plan.Draw(seed, d.draw)
	if d.keys != 0 {
		p.Keys = d.keys
	}
	p.Replicas = max(p.Replicas, d.replicas) // fewer would leave faults without their targets
	if d.snapshot != 0 {
		p.Snapshot = d.snapshot
	}
	p.Coverage = nil
	return p
}

// parse reads a defect, but for its name.
func parse(text string) (*Defect, error) {
	d := &Defect{Seeds: defaultSeeds, draw: plan.Options{Safety: defaultDuration, Workload: []string{plan.Contended}}}
	lines := strings.SplitAfter(text, "\n")
	n := 0
	for ; n < len(lines) && !strings.HasPrefix(lines[n], "-- "); n++ {
		line := strings.TrimSpace(lines[n])
		if line == "" {
			continue
		}
		field, value, ok := strings.Cut(line, ": ")
		if !ok {
			return nil, fmt.Errorf("line %d, %q, is not 'field: value'", n+1, line)
		}
		if err := d.set(field, strings.TrimSpace(value)); err != nil {
			return nil, fmt.Errorf("line %d: %s: %w", n+1, field, err)
		}
	}
	if err := d.parseChanges(lines[n:]); err != nil {
		return nil, err
	}
	return d, d.validate()
}

func (d *Defect) set(field, value string) (err error) {
	switch field {
	case "what":
		d.What = value
	case "expects":
		d.Expects = strings.Split(value, ",")
	case "faults":
		d.draw.Kinds = strings.Split(value, ",")
	case "workload":
		d.draw.Workload = strings.Split(value, ",")
	case "plan":
		d.fixed, err = readPlan(value)
	case "stories":
		d.Stories, d.Seeds, d.Expects = value, 1, []string{Stories}
	case "test":
		d.test = value
	case "story":
		d.Story = value
	case "only-virtual":
		d.Virtual = value
	case "takes":
		d.Takes, err = time.ParseDuration(value)
	case "duration":
		d.draw.Safety, err = time.ParseDuration(value)
	case "timed":
		d.draw.Timed, err = strconv.ParseBool(value)
	case "seeds":
		d.Seeds, err = strconv.Atoi(value)
	case "keys":
		d.keys, err = strconv.Atoi(value)
	case "replicas":
		d.replicas, err = strconv.Atoi(value)
	case "snapshot":
		d.snapshot, err = strconv.ParseUint(value, 10, 64)
	default:
		err = errors.New("no such field")
	}
	return err
}

// readPlan reads a plan that was written by hand, next to the defects.
func readPlan(name string) (*plan.Plan, error) {
	text, err := files.ReadFile("plans/" + name + ".json")
	if err != nil {
		return nil, err
	}
	return plan.Parse(text)
}

// parseChanges reads pairs of '-- PACKAGE: find --' and '-- PACKAGE: replace --', each
// with the text that follows it. The last line break of a text is not part of
// it.
func (d *Defect) parseChanges(lines []string) error {
	for len(lines) > 0 {
		folder, find, rest, err := section(lines, "find")
		if err != nil {
			return err
		}
		same, replace, rest, err := section(rest, "replace")
		if err != nil {
			return err
		}
		if same != folder {
			return fmt.Errorf("what to find in %s is followed by what to replace in %s", folder, same)
		}
		d.Changes = append(d.Changes, Change{Package: folder, Find: find, Replace: replace})
		lines = rest
	}
	return nil
}

func section(lines []string, what string) (folder, text string, rest []string, err error) {
	if len(lines) == 0 {
		return "", "", nil, fmt.Errorf("it ends where '-- PACKAGE: %s --' must follow", what)
	}
	head := strings.TrimSpace(lines[0])
	folder, ok := strings.CutSuffix(strings.TrimPrefix(head, "-- "), ": "+what+" --")
	if !ok {
		return "", "", nil, fmt.Errorf("found %q, expected '-- PACKAGE: %s --'", head, what)
	}
	lines = lines[1:]
	end := slices.IndexFunc(lines, func(line string) bool { return strings.HasPrefix(line, "-- ") })
	if end < 0 {
		end = len(lines)
	}
	return folder, strings.TrimSuffix(strings.Join(lines[:end], ""), "\n"), lines[end:], nil
}

func (d *Defect) validate() error {
	switch {
	case d.What == "":
		return errors.New("it does not say what is broken")
	case len(d.Changes) == 0:
		return errors.New("it changes nothing")
	case len(d.Expects) == 0:
		return errors.New("it names no checker that should see it")
	case d.Seeds < 1:
		return fmt.Errorf("%d seeds must be at least 1", d.Seeds)
	}
	for _, name := range d.Expects {
		if !slices.ContainsFunc(check.All, func(c check.Checker) bool { return c.Name == name }) && name != Stories {
			return fmt.Errorf("there is no checker %q", name)
		}
	}
	if d.Stories != "" {
		return nil
	}
	return d.Plan(1).Validate()
}

// How long a defect's runs may take until one shows it, without building.
const (
	virtualBudget = time.Minute
	processBudget = 60 * time.Second
	// inRealTime is how long faults come and go in a drawn plan for processes,
	// so that there is time for more than one.
	inRealTime = 12 * time.Second
	// longestInRealTime bounds that time in a plan that was written down.
	longestInRealTime = 45 * time.Second
)

// Budget is how long the defect's runs may take until one shows it, without
// building.
func (d *Defect) Budget() time.Duration {
	if d.Arena() == plan.Process {
		return processBudget
	}
	return virtualBudget
}

// In returns the defect as it is tried in an arena. An error says what keeps it
// from that.
func (d *Defect) In(arena string) (*Defect, error) {
	if d.Arena() == arena {
		return d, nil
	}
	if d.Stories != "" {
		return nil, fmt.Errorf("%s is detected only by the tests of %s", d.Name, d.Stories)
	}
	if d.Virtual != "" && arena != plan.Virtual {
		return nil, fmt.Errorf("%s shows in the virtual arena only: %s", d.Name, d.Virtual)
	}
	there := *d
	there.draw.Arena = arena
	if there.draw.Safety == defaultDuration && arena == plan.Process {
		there.draw.Safety = inRealTime
	}
	if d.fixed != nil {
		there.fixed = cut(d.fixed, longestInRealTime)
		there.fixed.Arena = arena
	}
	var lacks []string
	for _, kind := range there.Faults() {
		if !slices.Contains(plan.KindsOf(arena), kind) {
			lacks = append(lacks, kind)
		}
	}
	if len(lacks) > 0 {
		return nil, fmt.Errorf("%s needs %s, which the arena %q does not support", d.Name, strings.Join(lacks, ", "), arena)
	}
	if err := there.Plan(1).Validate(); err != nil {
		return nil, fmt.Errorf("%s can't be tried in the arena %q: %w", d.Name, arena, err)
	}
	return &there, nil
}

// cut returns a plan without what comes after so much of its safety phase.
func cut(p *plan.Plan, safety time.Duration) *plan.Plan {
	short := *p
	short.Safety = min(p.Safety, plan.Duration(safety))
	short.Faults = nil
	for _, f := range p.Faults {
		if f.At < short.Safety {
			f.For = min(f.For, short.Safety-f.At)
			short.Faults = append(short.Faults, f)
		}
	}
	return &short
}
