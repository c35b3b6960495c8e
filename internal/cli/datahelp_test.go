package cli

import (
	"regexp"
	"strings"
	"testing"
)

func TestEachDataActionHasHelpWithAnExample(t *testing.T) {
	help := func(args ...string) string {
		var out strings.Builder
		if err := exec(t.Context(), args, nil, &out, &out, nil); err != nil {
			t.Errorf("%q: %v", args, err)
		}
		return out.String()
	}
	for _, a := range dataActions {
		text := help("help", "data", a.name)
		if text != help("data", "--store", "copy", a.name, "--help") || strings.Contains(text, "--empty") != (a.name == "adopt") {
			t.Errorf("the help of %s is:\n%s", a.name, text)
		}
		examples := regexp.MustCompile(`(?m)^  tenure data (`+a.name+`\b.*)`).FindAllStringSubmatch(text, -1)
		if len(examples) == 0 {
			t.Errorf("%s has no example", a.name)
		}
		for _, example := range examples {
			var args []string
			for _, word := range regexp.MustCompile(`"[^"]*"|\S+`).FindAllString(example[1], -1) {
				args = append(args, strings.Trim(word, `"`))
			}
			c := declare(dataVerb)
			c.env = []string{storeVariable + "=store"}
			if err := c.parse(args); err != nil {
				t.Errorf("%s: %v", example[0], err)
			}
		}
	}
}
