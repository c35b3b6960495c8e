// Package relay puts a TCP proxy on every link between two hosts, so that real processes on
// one machine can be partitioned, delayed and disconnected without privileges.
//
// A host is a named process. It reaches another host at the address that [Net.Address] returns
// for that pair, or at the address from [Net.Front], which all hosts share. Faults apply to
// directed links. The link from a to b carries all data that a sends to b, regardless of which
// host opened the connection.
//
//	n := relay.New()
//	defer n.Close()
//	n.Place("n1", "127.0.0.1:40001") // where n1 listens
//	addr, err := n.Address("r1", "n1", 0) // what r1 dials instead
//	cut := &plan.Fault{Kind: plan.Partition}
//	heal, err := n.Strike(ctx, cut, "n1", "r1") // holds n1's responses
//	err = heal(ctx)                             // delivers them
//
// A relay sees streams, so it cannot drop, repeat or reorder packets within a connection. A
// dial always succeeds immediately, even during a partition. Only the data waits.
package relay
