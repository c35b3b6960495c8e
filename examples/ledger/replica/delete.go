package replica

import (
	"context"
	"errors"
	"net/http"

	"example.com/tenure/fleet"
)

// A Deletion is the response to DELETE /tenants/{tenant}/entries.
type Deletion struct {
	// ForgottenAtEpoch is the epoch up to which the tenant's copies are dead.
	// The next tenure starts with an empty ledger.
	ForgottenAtEpoch uint64 `json:"forgotten_at_epoch"`
}

// delete empties a ledger by forgetting its key. Forget closes the gate, so the fleet
// reports the request as failed. The cluster has committed the deletion by then, which
// proves ownership, so delete replaces that response.
func (r *Replica) delete(w http.ResponseWriter, req *http.Request) {
	response := &deletionResponse{ResponseWriter: w}
	r.fleet.Handle(fleet.PathValue("tenant"), func(_ http.ResponseWriter, _ *http.Request, l *ledger) error {
		ctx, cancel := context.WithTimeout(req.Context(), fleet.DefaultPatience)
		defer cancel()
		record, err := l.lease.Forget(ctx)
		if err == nil {
			response.done = &Deletion{ForgottenAtEpoch: record.ForgottenAtEpoch}
		}
		return errors.Join(err, fleet.ErrBroken) // reopens the tenant under a new epoch
	}).ServeHTTP(response, req)
	if response.done != nil {
		clear(w.Header())
		answer(w, http.StatusOK, response.done)
	}
}

// A deletionResponse discards the fleet's response once the deletion is done.
type deletionResponse struct {
	http.ResponseWriter
	done *Deletion
}

func (d *deletionResponse) WriteHeader(status int) {
	if d.done == nil {
		d.ResponseWriter.WriteHeader(status)
	}
}

func (d *deletionResponse) Write(p []byte) (int, error) {
	if d.done != nil {
		return len(p), nil
	}
	return d.ResponseWriter.Write(p)
}
