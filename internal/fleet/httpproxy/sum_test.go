package httpproxy

import (
	"strings"
	"testing"
)

func TestBothFormsOfTheSumAgree(t *testing.T) {
	body := strings.Repeat("one two\n", 2000) + "end"
	for changed, same := range map[string]bool{
		body:                                true,
		strings.ReplaceAll(body, " ", ""):   true,
		strings.ReplaceAll(body, "\n", " "): true,
		"[" + body + "]":                    false,
		body + " more":                      false,
		strings.ToUpper(body) + "\n":        false,
		strings.Replace(body, "d", "D", 1):  false,
	} {
		for _, form := range []string{"1", quickSum} {
			sum := strings.SplitN(responseSum(200, []byte(body), form), ":", 3)[2]
			if hasContent([]byte(changed), sum) != same {
				t.Errorf("form %s, %.20q with %d bytes: want %t", form, changed, len(changed), same)
			}
		}
	}
}
