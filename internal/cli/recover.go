package cli

import (
	"context"
	"fmt"
	"strings"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/httpapi"
)

var recoverVerb = verb{
	name:    "recover",
	summary: "replace a cluster with voter seats that has lost its majority",
	help: `
Run it once, against any replica. It keeps the records of the newest surviving
voter, stops the other survivors' nodes, and starts a new cluster. The replicas
follow without a restart. It changes nothing if the cluster has a leader.

If the lost voters are only partitioned, a key can then have two owners. Make
sure that they have stopped, and confirm that with --old-cluster-is-gone.

All tenures end, and new epochs are higher than all earlier ones. No key is
granted for the old cluster's largest TTL. Changes that no survivor has are lost,
including forget marks, so forgotten data of plain leases can return. A service
keeps its deletions in its store, and finds its jobs again automatically.

For fixed voters, see 'tenure help restore'.

  tenure recover --addr notes-peers:7400 --old-cluster-is-gone
`,
	prepare: prepareRecover,
}

func prepareRecover(c *call) action {
	gone := c.toggle("old-cluster-is-gone", "confirm that no lost voter runs or will run again")
	old := c.text(flagRow{name: "old-cluster", value: "ID|unknown", usage: "the old cluster, if no replica knows it"}, nil)
	largest := c.duration("largest-ttl", "the old cluster's largest TTL, if no replica knows it", -1, func(ttl time.Duration) error {
		return tenure.ValidateTTL(ttl, tenure.MaxTTL)
	})
	above := c.epochAbove()
	p := c.address()
	p.timeout = c.duration("timeout", "how long to wait for the result", 2*time.Minute, checkTimeout)
	c.afterwards(func() error {
		if !*gone {
			return c.usage("--old-cluster-is-gone is missing: if the lost voters run now or later, a recovery gives keys to two owners")
		}
		return nil
	})
	return p.asks(func(ctx context.Context, client *httpapi.Client) error {
		result, err := client.Recover(ctx, httpapi.RecoverRequest{
			OldClusterIsGone: true, OldCluster: strings.ToLower(strings.TrimSpace(*old)), LargestTTLMillis: largest.Milliseconds(), EpochAbove: *above,
		})
		if err != nil {
			return err
		}
		if result.Warning != "" {
			c.warn(result.Warning)
		}
		kept := "No voter survived, so all records and forget marks are lost."
		if result.Survivor != "" {
			kept = fmt.Sprintf("It has the records of %s. Changes and forget marks that only the lost voters had are lost.", result.Survivor)
		}
		return c.did(result, "Recovered as cluster %s.\n%s\nEvery new epoch is above %d. No key is granted for %s.",
			result.ClusterID, kept, result.EpochBase, millis(result.WaitMillis))
	})
}

// seatRows returns the rows that 'tenure status' adds for a replica with voter seats.
func seatRows(s *httpapi.Seats) [][]string {
	if s == nil {
		return nil
	}
	rows := [][]string{{"SEATS", fmt.Sprintf("%d of %d held in %s", len(s.Holders), s.Count, s.Name)}}
	if !s.Connected {
		rows[0][1] += ", as last known"
	}
	for _, seat := range s.Holders {
		rows = append(rows, []string{fmt.Sprint("SEAT ", seat.Number), strings.TrimSpace(seat.ID + " " + seat.Addr + " " + seat.Domain)})
	}
	if s.Problem != "" {
		rows = append(rows, []string{"PROBLEM", s.Problem})
	}
	return rows
}
