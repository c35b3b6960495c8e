package client_test

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestBrokenLinkToTheLeaderDelaysOnlyOneRenewal(t *testing.T) {
	for _, leader := range []string{"n2", "n3"} {
		synctest.Test(t, func(t *testing.T) {
			nodes := leaders{"n1": leader, "n2": leader, "n3": leader}
			c, network := nodes.serve(t)
			renewFor := func(seconds int) {
				for range seconds {
					time.Sleep(time.Second)
					renew(t, c, time.Second)
				}
			}
			renewFor(1)
			network.Cut("c", leader)
			nodes["n1"] = "" // the node on the client's host has lost the leader too
			renew(t, c, 4*time.Second)
			renewFor(60)

			network.Heal("c", leader)
			renewFor(15)
			for host := range nodes {
				if host != leader {
					network.Cut("c", host)
				}
			}
			renewFor(1)
		})
	}
}
