package wire

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
)

// A client keeps to the cluster that it spoke to first, and goes over to those that
// were restored from it, never back.
func TestPin(t *testing.T) {
	first := Hello{NodeID: "n1", ClusterID: "first"}
	second := Hello{NodeID: "n1", ClusterID: "second", Predecessors: []string{"first"}}
	third := Hello{NodeID: "n1", ClusterID: "third", Predecessors: []string{"second", "first"}}
	rival := Hello{NodeID: "n2", ClusterID: "rival", Predecessors: []string{"first"}}
	stranger := Hello{NodeID: "n3", ClusterID: "stranger"}
	type meeting struct {
		node   Hello
		refuse string // part of why, "" if the client goes on
	}
	for name, story := range map[string][]meeting{
		"one cluster":        {{first, ""}, {first, ""}},
		"another one":        {{first, ""}, {stranger, "node n3 belongs to cluster stranger"}, {first, ""}},
		"founded anew":       {{first, ""}, {stranger, "restart the client"}},
		"restored":           {{first, ""}, {second, ""}, {first, "second was restored from a backup of first"}, {second, ""}},
		"restored twice":     {{first, ""}, {third, ""}, {second, "stop them permanently"}},
		"two from one":       {{first, ""}, {second, ""}, {rival, "cluster rival"}},
		"no cluster yet":     {{Hello{NodeID: "n1"}, "no cluster yet"}, {stranger, ""}, {first, "cluster first"}},
		"a client too fresh": {{second, ""}, {first, "second was restored from"}},
	} {
		t.Run(name, func(t *testing.T) {
			var client Pin
			for i, m := range story {
				// The node comes to the same verdict by itself, unless it has no cluster.
				byNode := Apart(m.node, client.Hello())
				refused := client.Meet("n:1", m.node)
				if (refused != nil) != (m.refuse != "") || refused != nil && !strings.Contains(refused.Message, m.refuse) {
					t.Errorf("meeting %d: %v, want %q", i+1, refused, m.refuse)
				}
				if m.node.ClusterID != "" && (byNode != "") != (m.refuse != "") {
					t.Errorf("meeting %d: the node says %q, want %q", i+1, byNode, m.refuse)
				}
			}
		})
	}
}

// A client goes over to a cluster that does not know its own only once that one, and no
// other, has been at all its addresses for long, and its own at none.
func TestPinOfAClusterThatIsGone(t *testing.T) {
	known := Hello{NodeID: "n1", ClusterID: "known"}
	anew, other := Hello{NodeID: "n1", ClusterID: "anew"}, Hello{NodeID: "n1", ClusterID: "other"}
	restored := Hello{NodeID: "n1", ClusterID: "restored", Predecessors: []string{"known"}}
	type meeting struct {
		after time.Duration
		addr  string
		node  Hello
		goes  bool // the client goes on with that node
	}
	for name, story := range map[string][]meeting{
		"all are of the new one":        {{0, "a", anew, false}, {0, "b", anew, false}, {ReplacedAfter, "a", anew, true}, {0, "b", anew, true}, {0, "b", known, false}},
		"not for long enough":           {{0, "a", anew, false}, {0, "b", anew, false}, {ReplacedAfter - 1, "a", anew, false}},
		"one does not answer":           {{0, "a", anew, false}, {ReplacedAfter, "a", anew, false}},
		"one is asked late":             {{0, "a", anew, false}, {ReplacedAfter, "b", anew, false}, {ReplacedAfter, "a", anew, true}},
		"one is of the known":           {{0, "a", anew, false}, {ReplacedAfter, "b", known, true}, {0, "a", anew, false}, {ReplacedAfter, "a", anew, false}},
		"two others":                    {{0, "a", anew, false}, {0, "b", other, false}, {ReplacedAfter, "a", anew, false}},
		"another one after the other":   {{0, "a", other, false}, {0, "b", anew, false}, {ReplacedAfter, "a", anew, false}, {ReplacedAfter, "a", anew, true}},
		"an address that is no own":     {{0, "a", anew, false}, {0, "c", anew, false}, {ReplacedAfter, "c", anew, false}},
		"back to the one from a backup": {{0, "a", restored, true}, {0, "a", known, false}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				client := Pin{Addrs: []string{"a", "b"}, Clock: tenure.MonotonicClock()}
				if refused := client.Meet("a", known); refused != nil {
					t.Fatal(refused)
				}
				for i, m := range story {
					time.Sleep(m.after)
					if refused := client.Meet(m.addr, m.node); (refused == nil) != m.goes {
						t.Errorf("meeting %d: %v", i+1, refused)
					}
				}
			})
		})
	}
}
