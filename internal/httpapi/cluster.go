package httpapi

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/exposition"
)

// done answers what has nothing to tell but that it was done.
type done struct{}

func (s *server) status(_ context.Context, r *request) (any, error) {
	s.noteCaller(r)
	return s.fullStatus(), nil
}

func (s *server) fullStatus() Status {
	status := StatusOf(s.backend.Status())
	status.RestoreWaitMillis = ceilMillis(s.restoreWait())
	status.Starvation = s.starvation()
	if s.keeper != nil {
		status.Seats = s.keeper.Seats()
		status.LogEnd = s.logEnd()
	}
	return status
}

func (s *server) members(ctx context.Context, _ *request) (any, error) {
	members, err := s.backend.Members(ctx)
	if err != nil {
		return nil, reading(err)
	}
	return Members{Members: membersOf(members)}, nil
}

func (s *server) join(ctx context.Context, _ *request, body *JoinRequest) (any, error) {
	if err := validateAddr(body.Addr); err != nil {
		return nil, err
	}
	return done{}, s.backend.Join(ctx, body.ID, body.Addr, body.Nonvoter)
}

func (s *server) remove(ctx context.Context, r *request) (any, error) {
	if s.wouldRejoin(r.name) {
		return nil, invalid("id", r.name, "a member without a voter seat, because this one would join again within seconds: stop its replica instead, which hands its vote over")
	}
	return done{}, s.backend.Remove(ctx, r.name)
}

func (s *server) transfer(ctx context.Context, _ *request, body *TransferRequest) (any, error) {
	return done{}, s.backend.Transfer(ctx, body.ID)
}

func (s *server) configure(ctx context.Context, _ *request, body *ClusterRequest) (any, error) {
	least, most := tenure.MinTTL.Milliseconds(), tenure.MaxTTL.Milliseconds()
	if largest := body.LargestTTLMillis; largest != 0 && (largest < least || largest > most) {
		return nil, invalid("largest_ttl_ms", strconv.FormatInt(largest, 10), fmt.Sprintf("from %d to %d", least, most))
	}
	return done{}, s.backend.Configure(ctx, tenure.ClusterChange{
		Finalize: body.Finalize, LargestTTL: time.Duration(body.LargestTTLMillis) * time.Millisecond, StoresKnown: body.StoresKnown,
		StopFloor: body.StopFloor,
	})
}

// health answers as long as the process does.
func (s *server) health(*request) (any, error) {
	status := s.backend.Status()
	return Health{ID: status.ID, Role: status.Role}, nil
}

func (s *server) ready(r *request) (any, error) {
	if err := s.backend.Ready(); err != nil {
		return nil, reading(err)
	}
	return s.health(r)
}

func (s *server) metrics(r *request) (any, error) {
	var text bytes.Buffer
	if err := s.backend.WriteMetrics(&text); err != nil {
		return nil, err
	}
	r.writer.Header().Set("Content-Type", exposition.ContentType)
	_, _ = r.writer.Write(text.Bytes()) // fails only if the client is gone
	return nil, nil
}

// debug serves profiles, which can take as long as the caller asks.
func (s *server) debug(profiles http.Handler) endpoint {
	return func(r *request) (any, error) {
		leave, err := s.enterLong()
		if err != nil {
			return nil, err
		}
		defer leave()
		profiles.ServeHTTP(r.writer, r.Request)
		return nil, nil
	}
}

// backup streams a backup, however long that takes once it has begun. Once a part of it
// has gone out, a failure can only be told by breaking off.
func (s *server) backup(r *request) (any, error) {
	if _, err := query(r); err != nil {
		return nil, err
	}
	leave, err := s.enterLong()
	if err != nil {
		return nil, err
	}
	defer leave()
	r.writer.Header().Set("Content-Type", "application/octet-stream")
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	allowed := min(Allowance, r.timeout)
	out := &begun{w: r.writer, late: time.AfterFunc(allowed, cancel)}
	defer out.late.Stop()
	if err := s.backend.Backup(ctx, out); err != nil {
		if out.yes {
			panic(http.ErrAbortHandler)
		}
		return nil, reading(err)
	}
	return nil, nil
}

// begun notes that something was written, which is not late then.
type begun struct {
	w    io.Writer
	yes  bool
	late *time.Timer
}

func (b *begun) Write(p []byte) (int, error) {
	b.yes = true
	b.late.Stop()
	return b.w.Write(p)
}

// Backup writes a backup of the cluster to w, whose errors it returns as they are. What
// it wrote until an error is no backup.
func (c *Client) Backup(ctx context.Context, w io.Writer) error {
	response, err := c.open(ctx, call{method: http.MethodGet, path: "/v1/backup", download: true})
	if err != nil {
		return err
	}
	defer response.Body.Close()
	_, err = io.Copy(w, sent{response.Body})
	return err
}

// sent is a backup on its way from a node.
type sent struct{ body io.Reader }

func (s sent) Read(p []byte) (int, error) {
	n, err := s.body.Read(p)
	if err != nil && err != io.EOF {
		err = &tenure.UnavailableError{Reason: "the backup download was interrupted", Err: err}
	}
	return n, err
}
