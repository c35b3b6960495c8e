package wire

// A Referral says where the voters of a cluster with seats are. Every replica that knows
// them sends one in its hello. Older releases ignore it.
type Referral struct {
	ClusterID    string
	Predecessors []string `json:",omitempty"`
	Voters       []string
}
