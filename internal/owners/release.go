package owners

import (
	"context"
	"time"

	"example.com/tenure"
)

// A Releaser is what releases the leases of a dead owner.
type Releaser interface {
	List(ctx context.Context, l tenure.Listing) (tenure.Page, error)
	Release(ctx context.Context, req tenure.ReleaseRequest) []tenure.Result
}

// An acquire that was under way when its process died may be applied after the
// first look. Its connection has ended with the process, so what comes comes
// soon; what a node holds back for longer has to run out.
const (
	lookAgain = 50 * time.Millisecond
	quietLook = 2 // that find nothing, and then it is over
)

// Release ends every tenure of owners whose process is dead, and returns how
// many there were. Nothing else may be asked for in their names any more: only
// who has proof that the process has ended may call it. It tries until ctx ends.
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
