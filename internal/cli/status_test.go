package cli

import (
	"regexp"
	"strings"
	"testing"

	"example.com/tenure/internal/httpapi"
)

func TestStatusShowsStarvation(t *testing.T) {
	var out strings.Builder
	c := &call{out: &output{stdout: &out}}
	starved := httpapi.Starvation{SchedulerDelayMillis: 1500, StarvedHolders: []string{"a/1", "b/2"}, Expired: 3}
	if err := c.status(httpapi.Status{Starvation: starved}); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{`STARVED +goroutines .* 1\.5s `, `STARVED HOLDERS +a/1, b/2`, `CLOSED GATES +3 `} {
		if !regexp.MustCompile(want).MatchString(out.String()) {
			t.Errorf("the status lacks %q:\n%s", want, &out)
		}
	}
}
