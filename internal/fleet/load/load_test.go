package load

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
)

func TestMeterFindsHotAndSlowTenantsAmongMany(t *testing.T) {
	var m Meter
	for i := range 100_000 {
		m.Record(fmt.Sprint("t", i), time.Millisecond, false)
		if i%50 == 0 {
			m.Record("hot", 100*time.Millisecond, i%100 == 0)
		}
		if i%20_000 == 0 {
			m.Record("slow", 2*time.Second, false)
		}
	}
	if len(m.tenants.index) > sketchSize {
		t.Errorf("the meter tracks %d tenants", len(m.tenants.index))
	}
	series, busiest := m.Rotate()
	if want := []Tenant{{"hot", 2000, 1000, 200e6}, {"slow", 5, 0, 10e6}}; !slices.Equal(busiest[:2], want) {
		t.Errorf("got %v, want %v", busiest[:2], want)
	}
	near := func(got, want time.Duration) bool { return math.Abs(float64(got)/float64(want)-1) <= 0.1 }
	if s := series[0]; s.Requests != 102_005 || s.Errors != 1000 || !near(s.Median, time.Millisecond) || !near(s.P99, 100*time.Millisecond) {
		t.Errorf("got %+v", s)
	}
}

func TestIdleMeterReportsNothing(t *testing.T) {
	var m Meter
	m.Record("a", -1, false)
	for i := 1; i <= Samples+1; i++ {
		series, busiest := m.Rotate()
		if len(series) != i%(Samples+1) || (len(busiest) == 1) != (i <= Recent) || Sum(series...).P99 != 0 {
			t.Fatalf("after %d intervals: %v, %v", i, series, busiest)
		}
	}
}

func TestFailuresBecomeProblems(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var f Failures
		want := func(tenants ...string) {
			t.Helper()
			var got []string
			for _, p := range Shortlist(f.Problems()) {
				got = append(got, p.Tenant)
			}
			if !slices.Equal(got, tenants) {
				t.Errorf("got problems of %q, want %q", got, tenants)
			}
		}
		err := errors.New("dial postgres://app:s3cret@db:\n\trefused\ngoroutine 1 [running]:\n/src/main.go")
		f.Add(Failure{Kind: Request, Tenant: "full", Route: "PUT", Err: err})
		f.Add(Failure{Kind: Request, Tenant: "once", Route: "PUT", Err: err, Tolerated: 1})
		f.Add(Failure{Kind: Open, Tenant: "transient", Err: err})
		f.Add(Failure{Kind: "alarm", Tenant: "later", Err: err, Lasts: time.Hour})
		want()
		f.Resolve(Request, "full", "GET")
		f.Resolve(Open, "transient", "")
		time.Sleep(confirmAfter)
		want("full", "later")
		f.Resolve(Request, "full", "PUT")
		want("later")
		if last, _ := f.Last("full"); last.Cause != "PUT: dial postgres://app:***@db: refused" {
			t.Errorf("last error: %q", last.Cause)
		}
		for i := range 5000 {
			f.Add(Failure{Kind: Open, Tenant: fmt.Sprintf("t%04d", i), Err: err})
		}
		time.Sleep(confirmAfter)
		want("t0000", "t0001", "t0002", "t0003", "t0004", "", "later")
		if len(f.streaks) > maxFailures {
			t.Errorf("%d failures are kept", len(f.streaks))
		}
		time.Sleep(defaultLasts)
		want("later")
	})
}

func TestSeriesSurvivesItsKey(t *testing.T) {
	series := make(Series, Samples)
	for i := range series {
		series[i] = Sample{Requests: 1e6, Errors: uint64(i), Median: durationOf(i), P99: durationOf(buckets - 1 - i)}
	}
	if got, ok := Parse(Report{Series: series}.Key("")); !ok || !slices.Equal(got.Series, series) {
		t.Errorf("got %v, want %v", got.Series, series)
	}
}

func FuzzReport(f *testing.F) {
	f.Add(strings.Repeat("x", 256), strings.Repeat("cause ", 200))
	f.Add(strings.Repeat(`"`, 256), "\x00\x7f\xff\u0085"+strings.Repeat("ü\\", 300))
	f.Add("a", `{"series":"gICAgICAgICAgICA"}`)
	prefix := strings.Repeat("p", 154) // the longest names of a fleet and a replica
	f.Fuzz(func(t *testing.T, tenant, text string) {
		if r, _ := Parse(text); len(r.Series) > Samples {
			t.Errorf("%d samples", len(r.Series))
		}
		if tenure.ValidateKey(tenant) != nil {
			return
		}
		p := Problem{Kind: Request, Tenant: tenant, Since: 2e9, Cause: Cause(errors.New(text))}
		for _, r := range []Report{
			{Problem: &p},
			{Seq: 1e9, Busiest: slices.Repeat([]Tenant{{tenant, 1e9, 1e9, 1e15}}, 20)},
			{Seq: 1e9, Series: slices.Repeat(Series{{1e18, 1e18, 1, 1}}, Samples)},
			{Reply: &Reply{Order: "0123456789", Phase: "serving", Running: 1e6, Oldest: []Running{{Route: tenant}}, Error: &Problem{Kind: Open, Cause: p.Cause}}},
		} {
			key := r.Key(prefix)
			if _, ok := Parse(key[len(prefix):]); !ok || tenure.ValidateKey(key) != nil {
				t.Errorf("invalid key %q", key)
			}
		}
	})
}

func BenchmarkRecord(b *testing.B) {
	for _, tenants := range []int{100, 100_000} {
		b.Run(fmt.Sprint(tenants), func(b *testing.B) {
			names := make([]string, tenants)
			for i := range names {
				names[i] = fmt.Sprint("tenant-", i)
			}
			var m Meter
			for i := 0; b.Loop(); i++ {
				m.Record(names[i%tenants], time.Duration(i%1000)*time.Microsecond, false)
			}
		})
	}
}
