package fleet

import "io"

// WriteMetrics writes the metrics of this replica and of its holder in Prometheus
// text format. Pass the fleet to metrics.Collect to add them to a registry. No
// label names a tenant.
func (f *Fleet[T]) WriteMetrics(w io.Writer) error {
	if f.holder != nil {
		if err := f.holder.WriteMetrics(w); err != nil {
			return err
		}
	}
	return f.metrics.Write(w, f.cfg.Name, f.gauges())
}
