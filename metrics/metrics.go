// Package metrics exports the metrics of nodes, holders and fleets to a Prometheus
// registry of the embedding service.
//
//	prometheus.MustRegister(metrics.Collect(n))
//
// Only who imports it links client_golang. A node serves its own figures at
// /metrics without it.
package metrics

import (
	"bytes"
	"io"
	"math"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
)

// A Source has metrics: a node, a holder or a fleet. WriteMetrics writes them in
// Prometheus' text format and can be called concurrently.
type Source interface {
	WriteMetrics(w io.Writer) error
}

// Collect returns a collector of the source's figures as they are when the
// registry is asked. One process that has several nodes, or several holders,
// registers each with labels of its own ([prometheus.WrapRegistererWith]).
func Collect(source Source) prometheus.Collector { return collector{source} }

type collector struct{ source Source }

// Describe says nothing in advance: which peers there are changes.
func (c collector) Describe(chan<- *prometheus.Desc) {}

// Collect implements [prometheus.Collector].
func (c collector) Collect(out chan<- prometheus.Metric) {
	var text bytes.Buffer
	err := c.source.WriteMetrics(&text)
	parser := expfmt.NewTextParser(model.UTF8Validation)
	families, parsed := parser.TextToMetricFamilies(&text)
	if err == nil {
		err = parsed
	}
	if err != nil {
		out <- prometheus.NewInvalidMetric(prometheus.NewInvalidDesc(err), err)
		return
	}
	for name, family := range families {
		for _, m := range family.Metric {
			out <- metric(name, family, m)
		}
	}
}

func metric(name string, family *dto.MetricFamily, m *dto.Metric) prometheus.Metric {
	var names, values []string
	for _, label := range m.Label {
		names, values = append(names, label.GetName()), append(values, label.GetValue())
	}
	desc := prometheus.NewDesc(name, family.GetHelp(), names, nil)
	switch family.GetType() {
	case dto.MetricType_COUNTER:
		return prometheus.MustNewConstMetric(desc, prometheus.CounterValue, m.Counter.GetValue(), values...)
	case dto.MetricType_HISTOGRAM:
		buckets := make(map[float64]uint64)
		for _, b := range m.Histogram.Bucket {
			if !math.IsInf(b.GetUpperBound(), 1) { // implied by the count
				buckets[b.GetUpperBound()] = b.GetCumulativeCount()
			}
		}
		return prometheus.MustNewConstHistogram(desc, m.Histogram.GetSampleCount(), m.Histogram.GetSampleSum(), buckets, values...)
	case dto.MetricType_SUMMARY:
		return prometheus.MustNewConstSummary(desc, m.Summary.GetSampleCount(), m.Summary.GetSampleSum(), nil, values...)
	}
	return prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, m.Gauge.GetValue(), values...)
}
