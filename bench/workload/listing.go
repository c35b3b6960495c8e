package workload

import (
	"context"
	"fmt"
	"time"

	"example.com/tenure"
	"example.com/tenure/bench/contender"
	"example.com/tenure/client"
)

// listing measures how long a client takes to list 50,000 keys, and ten times as many.
func (b *Bench) listing(ctx context.Context) error {
	for _, system := range b.only(contender.Tenure) {
		small, err := b.listAll(ctx, b.Million/20)
		if err != nil {
			return err
		}
		large, err := b.listAll(ctx, b.Million/2)
		if err != nil {
			return err
		}
		for i := range small {
			b.Results.Add("listing/1x", system, "ms", milliseconds(small[i]))
			b.Results.Add("listing/10x", system, "ms", milliseconds(large[i]))
			b.Results.Add("listing/growth", system, "times", float64(large[i])/float64(small[i]))
		}
	}
	return nil
}

// listAll returns the duration of each round of listing a node with so many keys.
func (b *Bench) listAll(ctx context.Context, keys int) (rounds []time.Duration, err error) {
	n, err := openLocal(ctx)
	if err != nil {
		return nil, err
	}
	defer n.Close()
	if _, err := fill(ctx, n, keys, tenure.DefaultLargestTTL); err != nil {
		return nil, err
	}
	c, err := client.Dial(client.Config{Addrs: []string{n.Addr()}})
	if err != nil {
		return nil, err
	}
	defer c.Close()
	for range b.Rounds {
		began, listed := time.Now(), 0
		for l, more := (tenure.Listing{Limit: tenure.MaxListing}), true; more; more = l.Cursor != "" {
			page, err := c.List(ctx, l)
			if err != nil {
				return nil, err
			}
			listed, l.Cursor = listed+len(page.Views), page.Cursor
		}
		if listed != keys {
			return nil, fmt.Errorf("listed %d of %d keys", listed, keys)
		}
		rounds = append(rounds, time.Since(began))
	}
	return rounds, nil
}
