package leader

import (
	"context"
	"errors"

	"example.com/tenure"
	"example.com/tenure/fsm"
	"example.com/tenure/internal/quota"
)

// Prune drops the selected records one page at a time, so that renewals are not
// delayed. After an error some records may have been dropped; repeating is safe.
func (s *Sequencer) Prune(ctx context.Context, req tenure.PruneRequest) (tenure.PruneResult, error) {
	var result tenure.PruneResult
	for l := (tenure.Listing{Prefix: req.Prefix, Limit: tenure.MaxListing}); ; {
		page, err := s.cfg.Machine.List(ctx, l)
		if err == nil {
			err = s.prunePage(ctx, req, page.Views, &result)
		}
		if err != nil {
			return result, &tenure.UnavailableError{MaybeApplied: !req.DryRun, Reason: "pruning was interrupted; repeat it", Err: err}
		}
		if l.Cursor = page.Cursor; l.Cursor == "" {
			return result, nil
		}
	}
}

func (s *Sequencer) prunePage(ctx context.Context, req tenure.PruneRequest, views []tenure.View, result *tenure.PruneResult) error {
	floor, _ := s.cfg.Machine.Floor()
	var commands []fsm.Command
	for _, v := range views {
		switch r := v.Record; {
		case quota.IsFleetKey(r.Key):
			result.Fleet++
		case r.Held && !v.Expired:
			result.Held++
		case r.ForgottenAtEpoch != floor && !req.NoData:
			result.Forgotten++
		case req.DryRun:
			result.Pruned++
		default:
			evidence := fsm.Evidence{Epoch: r.Epoch, GrantIndex: v.Index}
			commands = append(commands, fsm.Command{Kind: fsm.Release, Key: r.Key, Evidence: evidence, Prune: true, NoData: req.NoData})
		}
	}
	if len(commands) == 0 {
		return ctx.Err()
	}
	results, err := s.Do(ctx, &Request{Commands: commands})
	for _, r := range results {
		switch {
		case r.Err == nil:
			result.Pruned++
		case errors.Is(r.Err, tenure.ErrLost):
			result.Held++
		default:
			err = r.Err
		}
	}
	return err
}
