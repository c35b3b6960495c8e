package report

import (
	"fmt"
	"html"
	"strconv"
	"strings"
)

// Offered follows a rate in place of a system's name. The chart plots a group of such
// results, in requests per second, against those rates.
const Offered = "/s offered"

// drawCurve plots completed against offered load, if the group holds such results. The
// dashed line is where every request completes.
func (g *group) drawCurve(b *strings.Builder) {
	const width, height, margin = 640.0, 240.0, 50.0
	var offered []float64
	var right, top float64
	for _, r := range g.results {
		rate, err := strconv.ParseFloat(strings.TrimSuffix(r.System, Offered), 64)
		if err != nil || g.unit != "1/s" {
			return
		}
		offered, right, top = append(offered, rate), max(right, rate), max(top, 1.25*r.Median, 1)
	}
	at := func(x, y float64) (float64, float64) { return margin + width*x/right, height - height*y/top }
	fmt.Fprintf(b, "<h2>%s: completed against offered, per second</h2>\n", html.EscapeString(g.name))
	fmt.Fprintf(b, `<svg xmlns="http://www.w3.org/2000/svg" width="%.0f" height="%.0f" text-anchor="middle">`, width+2*margin, height+margin)
	x, y := at(min(top, right), min(top, right))
	fmt.Fprintf(b, `<path d="M%.0f 0V%.0fh%.0f" fill="none" stroke="#222"/>`, margin, height, width)
	fmt.Fprintf(b, `<path d="M%.0f %.0fL%.1f %.1f" stroke="#888" stroke-dasharray="4"/>`, margin, height, x, y)
	var points strings.Builder
	for i, r := range g.results {
		x, y := at(offered[i], r.Median)
		fmt.Fprintf(&points, "%.1f,%.1f ", x, y)
		fmt.Fprintf(b, `<text x="%.1f" y="%.1f">%s</text><text x="%.1f" y="%.0f">%.0f</text>`, x, y+18, figure(r.Median), x, height+18, offered[i])
	}
	fmt.Fprintf(b, `<polyline points="%s" fill="none" stroke="%s" stroke-width="2"/></svg>`+"\n", &points, colours["tenure"])
}
