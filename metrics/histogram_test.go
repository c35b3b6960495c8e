package metrics_test

import (
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/expfmt"

	"example.com/tenure/internal/exposition"
	"example.com/tenure/metrics"
)

func TestCollectHistogram(t *testing.T) {
	var h exposition.Histogram
	for _, d := range []time.Duration{time.Second, 2 * time.Second, time.Hour} {
		h.Observe(d)
	}
	var out exposition.Writer
	out.Histogram("wait_seconds", "Waits.", &h, "peer", "n1")
	var written, gathered strings.Builder
	if _, err := out.WriteTo(&written); err != nil {
		t.Fatal(err)
	}
	for _, line := range []string{`le="0.5"} 0`, `le="1"} 1`, `le="60"} 2`, `le="+Inf"} 3`, `_sum{peer="n1"} 3603`, `_count{peer="n1"} 3`} {
		if !strings.Contains(written.String(), line+"\n") {
			t.Errorf("missing %s in\n%s", line, &written)
		}
	}
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(metrics.Collect(source{text: written.String()}))
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := expfmt.MetricFamilyToText(&gathered, families[0]); err != nil || gathered.String() != written.String() {
		t.Errorf("gathered (error %v)\n%swant\n%s", err, &gathered, &written)
	}
}
