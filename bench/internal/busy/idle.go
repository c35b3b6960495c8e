package busy

import (
	"bufio"
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/embedded"
	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/service"
)

// Service is the kind of an idle replica of package service, with seats, automatic recovery, a
// store in a directory, and on-demand tenants of which none is open.
const Service = "service"

// idle runs a replica that holds no lease for its program, for the workload "idle". It prints true
// once the replica is ready. After each line of input, it prints whether the replica is a voter.
func (s Spec) idle(ctx context.Context) error {
	start := s.startEmbedded
	if s.Kind == Service {
		start = s.startService
	}
	cluster, err := start(ctx)
	if err != nil {
		return err
	}
	fmt.Println(true)
	input := bufio.NewScanner(os.Stdin)
	for input.Scan() {
		seats, err := cluster.List(ctx, tenure.Listing{Prefix: "voter-seat/"})
		if err != nil {
			return err
		}
		fmt.Println(s.Kind == Embedded || slices.ContainsFunc(seats.Views, s.occupies))
	}
	return input.Err()
}

func (s Spec) occupies(seat tenure.View) bool {
	return seat.Record.Held && strings.Contains(seat.Record.Owner, "/"+s.Addrs[s.ID]+"/")
}

func (s Spec) startEmbedded(ctx context.Context) (embedded.Cluster, error) {
	replica, err := s.openReplica(ctx)
	if err != nil {
		return nil, err
	}
	for replica.Ready() != nil {
		time.Sleep(time.Second)
		if s.Kind == Seats && s.ID == 0 {
			_ = replica.Init(ctx) // it fails until the other replicas listen
		}
	}
	return replica.Cluster(), nil
}

func (s Spec) startService(ctx context.Context) (embedded.Cluster, error) {
	id := fmt.Sprint("r", s.ID)
	replica, err := service.Start(ctx, "bench", &service.Options{
		ID: id, HTTP: "127.0.0.1:0", Admin: "127.0.0.1:0", Logger: hclog.NewNullLogger(),
		Seeds: s.Addrs, NodeListen: s.Addrs[s.ID], AutoRecover: true,
		Data: filepath.Join(s.Dir, id), Store: filepath.Join(s.Dir, "store"),
	})
	if err != nil {
		return nil, err
	}
	_, err = service.Join(ctx, replica, fleet.Config[string]{
		Tenants: fleet.OnDemand(fleet.Demand{}),
		Open:    func(_ context.Context, tenant string, _ *holder.Lease) (string, error) { return tenant, nil },
	})
	if err != nil {
		return nil, err
	}
	go func() {
		fmt.Fprintln(os.Stderr, "the idle service has stopped:", replica.Serve(ctx, http.NotFoundHandler()))
		os.Exit(1)
	}()
	return replica.Cluster(), nil
}
