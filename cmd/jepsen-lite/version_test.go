package main

import (
	"errors"
	"strings"
	"testing"

	"example.com/tenure/node"
)

func TestVersion(t *testing.T) {
	var out strings.Builder
	code, err := printVersion(nil, environment{stdout: &out})
	if code != exitValid || err != nil || !strings.HasPrefix(out.String(), "jepsen-lite "+node.BuildVersion()+" go1.") {
		t.Errorf("exit code %d, error %v, output %q", code, err, &out)
	}
	if _, err := printVersion([]string{"extra"}, environment{stdout: &out}); !errors.Is(err, errUsage) {
		t.Errorf("with an argument: got %v, want a usage error", err)
	}
}
