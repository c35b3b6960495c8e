package postgres

import "testing"

func TestPoolSize(t *testing.T) {
	for _, c := range []struct {
		variable, parameter string
		want                int // 0 for an error
	}{{"", "", 16}, {"6", "", 6}, {"6", "?pool_max_conns=9", 9}, {"many", "", 0}, {"0", "", 0}} {
		t.Setenv(connectionsVariable, c.variable)
		config, err := parse("postgres://localhost/db" + c.parameter)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := poolSize(config); got != c.want || (err != nil) != (c.want == 0) {
			t.Errorf("%+v: got %d, %v", c, got, err)
		}
	}
}
