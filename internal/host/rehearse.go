//go:build linux || darwin

package host

import (
	"context"
	"errors"
	"net/url"
	"path/filepath"

	"example.com/tenure/internal/rehearsal"
	"example.com/tenure/service"
)

// rehearse returns once the application's migrations suit the tenants, if it can try them.
func (h *host) rehearse(ctx context.Context, r *service.Replica) error {
	if !h.app.features.rehearse || h.NoDatabase {
		return nil
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(h.app.alive, cancel)()
	o := r.Options()
	return rehearsal.Rehearsal{
		Fleet: h.Name, Cluster: r.Cluster(), Store: h.store, Dir: filepath.Join(o.Data, "rehearsal-"+o.ID), Log: o.Logger,
		Release: h.app.release,
		Migrate: func(round context.Context, path string) (refusal, err error) {
			request := controlRequest("rehearse", nil)
			request.Header.Set("Tenure-Database", (&url.URL{Path: path}).EscapedPath())
			response, err := h.app.sendControl(round, request)
			if err != nil {
				h.app.awaitResponse(ctx) // it must get no tenants while the migration blocks it
				return nil, err
			}
			if text := headerText(response.Header.Get("Tenure-Migrations")); text != "" {
				return errors.New(text), nil
			}
			return nil, expectDone(response, nil)
		},
	}.Await(ctx)
}
