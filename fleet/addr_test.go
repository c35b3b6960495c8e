package fleet

import (
	"strings"
	"testing"
)

func TestAddrProblem(t *testing.T) {
	for _, c := range []struct{ addr, others, want string }{
		{"", "", ""},
		{"10.0.0.1:80", "10.0.0.2:80", ""},
		{"https://r1.example", "https://r2.example", ""},
		{"[fd00::1]:80", "", ""},
		{"127.0.0.1:81", "localhost:82", ""},
		{"", "10.0.0.2:80", "empty"},
		{":8080", "", "no host"},
		{"[::]:8080", "", "no host"},
		{"http://0.0.0.0:8080", "", "no host"},
		{"fd00::1:80", "", "not HOST:PORT"},
		{"$(POD_IP):80", "", "not HOST:PORT"},
		{"r1:0", "", "port"},
		{"r1:70000", "", "port"},
		{"service:80", "service:80", "same address"},
		{"localhost:80", "10.0.0.2:80", "loopback"},
	} {
		if got := addrProblem(c.addr, strings.Fields(c.others)); !strings.Contains(got, c.want) || c.want == "" && got != "" {
			t.Errorf("addrProblem(%q, %q) = %q, want %q", c.addr, c.others, got, c.want)
		}
	}
}
