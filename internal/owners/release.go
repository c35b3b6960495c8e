package owners

import (
	"context"
	"time"

	"example.com/tenure"
)

// A Releaser is a node or a client that can list and release leases.
type Releaser interface {
	List(ctx context.Context, l tenure.Listing) (tenure.Page, error)
	Release(ctx context.Context, req tenure.ReleaseRequest) []tenure.Result
}

// An acquire that was in flight at the exit can commit after the first listing, so the
// listing is repeated. A lease that is granted after the last listing expires normally.
const (
	lookAgain = 50 * time.Millisecond
	quietLook = 2 // consecutive empty listings end the release
)

// Release releases all leases of the dead owners, and returns their number. The caller must
// have proof that their process has exited. Release retries until ctx is cancelled.
func Release(ctx context.Context, cluster Releaser, dead []string) (released int, err error) {
	for quiet := 0; ; {
		found, err := releaseOnce(ctx, cluster, dead)
		released += found
		quiet++
		if found > 0 || err != nil {
			quiet = 0
		}
		if quiet == quietLook {
			return released, nil
		}
		select {
		case <-time.After(lookAgain):
		case <-ctx.Done():
			if err == nil {
				err = ctx.Err()
			}
			return released, err
		}
	}
}

func releaseOnce(ctx context.Context, cluster Releaser, dead []string) (released int, failed error) {
	for _, owner := range dead {
		l := tenure.Listing{Owner: owner, Limit: tenure.MaxListing}
		for {
			page, err := cluster.List(ctx, l)
			if err != nil {
				return released, err
			}
			var endings []tenure.Ending
			for _, v := range page.Views {
				if v.Record.Held && v.Record.Owner == owner {
					endings = append(endings, tenure.Ending{Key: v.Record.Key, Epoch: v.Record.Epoch})
				}
			}
			if len(endings) > 0 {
				for _, r := range cluster.Release(ctx, tenure.ReleaseRequest{Owner: owner, Endings: endings}) {
					if r.Err == nil {
						released++
					} else if _, lost := r.Err.(*tenure.LostError); !lost {
						failed = r.Err
					}
				}
			}
			if l.Cursor = page.Cursor; l.Cursor == "" {
				break
			}
		}
	}
	return released, failed
}
