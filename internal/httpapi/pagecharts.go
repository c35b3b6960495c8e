package httpapi

import (
	"fmt"
	"slices"
	"time"

	"example.com/tenure/internal/fleet/load"
	"example.com/tenure/internal/fleet/state"
)

// A chart shows one figure of a fleet's load, with a bar for each sample.
type chart struct {
	Title, Class string
	Now, Peak    string // Now covers the last minute
	Bars         []chartBar
}

// A chartBar is a rectangle in a box of 100 by chartHeight.
type chartBar struct {
	X, Y, Height float64
	Label        string
}

const chartHeight = 40

// Charts returns nil if no replica reports its load.
func (v fleetView) Charts() []chart {
	if !slices.ContainsFunc(v.Replicas, func(r state.Replica) bool { return r.Reports }) {
		return nil
	}
	series := v.Series()
	now := load.LastMinute(series)
	rate := func(count float64) string { return load.Rate(uint64(count) * load.Recent) }
	latency := func(nanos float64) string { return load.Latency(time.Duration(nanos)) }
	return []chart{
		chart{Title: "Requests/s", Now: load.Rate(now.Requests)}.plot(series, rate, func(s load.Sample) float64 { return float64(s.Requests) }),
		chart{Title: "Errors/s", Class: "bad", Now: load.Rate(now.Errors)}.plot(series, rate, func(s load.Sample) float64 { return float64(s.Errors) }),
		chart{Title: "Median latency", Now: load.Latency(now.Median)}.plot(series, latency, func(s load.Sample) float64 { return float64(s.Median) }),
		chart{Title: "p99 latency", Now: load.Latency(now.P99)}.plot(series, latency, func(s load.Sample) float64 { return float64(s.P99) }),
	}
}

func (c chart) plot(series load.Series, format func(float64) string, value func(load.Sample) float64) chart {
	var peak float64
	for _, s := range series {
		peak = max(peak, value(s))
	}
	c.Peak = format(peak)
	for i, s := range series {
		if value(s) > 0 {
			height := max(value(s)/peak*chartHeight, 1)
			age := time.Duration(len(series)-1-i) * load.Interval
			c.Bars = append(c.Bars, chartBar{float64(i * 100 / load.Samples), chartHeight - height, height, fmt.Sprintf("%s, %v ago", format(value(s)), age)})
		}
	}
	return c
}
