package cluster

import (
	"context"
	"strings"

	"example.com/tenure/embedded"
	"example.com/tenure/node"
)

type embeddedServer struct{ replica *embedded.Replica }

// openEmbedded starts a replica as the guide does. The first one creates the cluster.
func openEmbedded(sp spec) (server, error) {
	r, err := embedded.Open(context.Background(), embedded.Config{
		Voters: &embedded.Voters{Name: "bench", Seeds: sp.Clients},
		Node:   node.Config{Listen: sp.Clients[sp.ID], Dir: sp.Dir},
	})
	if err == nil && sp.ID == 0 {
		err = r.Init(context.Background())
	}
	return embeddedServer{r}, err
}

func (s embeddedServer) describe(st *State) {
	var metrics strings.Builder
	st.Ready = s.replica.WriteMetrics(&metrics) == nil && s.replica.Ready() == nil
	st.Leads = strings.Contains(metrics.String(), "\ntenure_is_leader 1\n")
}

// close leaves the replica to the end of the process. It would otherwise warn that no spare takes its vote.
func (embeddedServer) close() {}
