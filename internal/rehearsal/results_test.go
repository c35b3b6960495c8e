package rehearsal

import (
	"errors"
	"fmt"
	"testing"
)

func TestOnlyAMajorityRefusesARelease(t *testing.T) {
	var (
		current = result{completed: upToDate}
		behind  = result{completed: 1}
		fails   = result{2, errors.New("migration 2 differs")}
		foreign = result{20240131, errors.New("migration 1 differs")}
	)
	for name, c := range map[string]struct {
		sample  []result
		refused bool
	}{
		"no tenant":               {nil, false},
		"the only tenant is odd":  {[]result{fails}, false},
		"one tenant is odd":       {[]result{fails, behind, behind}, false},
		"half of them are odd":    {[]result{fails, fails, current, current}, false},
		"odd tenants are ahead":   {[]result{foreign, foreign, current, current}, false},
		"all fail":                {[]result{fails, fails}, true},
		"one odd tenant passes":   {[]result{fails, fails, current}, true},
		"most have slept through": {[]result{fails, fails, behind, behind, behind}, true},
	} {
		all := make(results)
		for i, r := range c.sample {
			all[fmt.Sprint(i)] = r
		}
		if err := all.refusal(); (err != nil) != c.refused {
			t.Errorf("%s: got %v", name, err)
		}
	}
}
