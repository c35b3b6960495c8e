package deploy

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// Istio's ambient mode rewrites the source of the kubelet's probes. See
// https://istio.io/latest/docs/ambient/usage/networkpolicy/.
func TestPolicyAdmitsProbesInAmbientMode(t *testing.T) {
	read := func(name string) string {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	rules := strings.Split(read("samples/network-policy.yaml"), "- from:")[1:]
	for _, name := range []string{"service.yaml", "deployment.yaml"} {
		probes := regexp.MustCompile(`httpGet: .*(port: \w+)`).FindAllStringSubmatch(read(name), -1)
		if len(probes) == 0 {
			t.Errorf("%s has no probes", name)
		}
		for _, probe := range probes {
			for _, source := range []string{"169.254.7.127/32", "fd16:9254:7127:1337:ffff:ffff:ffff:ffff/128"} {
				admits := func(rule string) bool { return strings.Contains(rule, source) && strings.Contains(rule, probe[1]) }
				if !slices.ContainsFunc(rules, admits) {
					t.Errorf("%s: no rule admits %s for %s", name, source, probe[0])
				}
			}
		}
	}
}
