package busy

import (
	"context"
	"fmt"
	"io"
	"os"
	"time"
)

// idle runs a replica that holds no lease of its own, for the workload "idle". It prints true
// once the replica is ready, and returns at the end of the input.
func (s Spec) idle(ctx context.Context) error {
	replica, err := s.openReplica(ctx)
	if err != nil {
		return err
	}
	for replica.Ready() != nil {
		time.Sleep(time.Second)
		if s.Kind == Seats && s.ID == 0 {
			_ = replica.Init(ctx) // it fails until the other replicas listen
		}
	}
	fmt.Println(true)
	_, err = io.Copy(io.Discard, os.Stdin)
	return err
}
