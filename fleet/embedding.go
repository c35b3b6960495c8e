package fleet

import (
	"strings"

	"example.com/tenure/holder"
	"example.com/tenure/internal/route"
)

// checkEmbedding warns of settings that the program may wrongly expect its fleet to inherit from package
// embedded. ownTTL says whether the program has set Config.TTL. Call closed once, when the fleet closes.
func (c Config[T]) checkEmbedding(ownTTL bool) (closed func()) {
	replica := route.EmbeddingOf(c.Cluster).Load()
	if replica == nil || c.Open == nil {
		return func() {}
	}
	if !ownTTL && replica.TTL != holder.DefaultTTL {
		c.Logger.Warn("a fleet does not inherit the TTL of embedded.Config; set fleet.Config.TTL, or use package service", "fleet_ttl", c.TTL, "embedded_ttl", replica.TTL)
	}
	if replica.TLS && c.TLS == nil && c.Addr != "" && !strings.HasPrefix(c.Addr, "https://") {
		c.Logger.Warn("the node uses TLS, but requests are forwarded in plain text; set fleet.Config.TLS, or use package service")
	}
	if c.MaxRunning == 0 && c.Addr != "" {
		c.Logger.Warn("the fleet has no overload protection; set fleet.Config.MaxRunning to fleet.AutoRunning, or use package service")
	}
	replica.Fleets.Add(1)
	return func() { replica.Fleets.Add(-1) }
}
