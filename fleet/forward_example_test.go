package fleet_test

import (
	"context"
	"fmt"
	"log"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"example.com/tenure/fleet"
	"example.com/tenure/holder"
	"example.com/tenure/holder/holdertest"
)

func serveCounts(f *fleet.Fleet[*atomic.Int64], l net.Listener) error {
	mux := http.NewServeMux()
	mux.Handle("POST /count/{tenant}", f.Handle(fleet.PathValue("tenant"),
		func(w http.ResponseWriter, r *http.Request, count *atomic.Int64) error {
			_, err := fmt.Fprintln(w, count.Add(1))
			return err
		}))
	server := &http.Server{Handler: mux, ReadHeaderTimeout: 10 * time.Second}
	return server.Serve(f.Listener(l))
}

// Both replicas accept the tenant's requests, and one of them counts.
func ExampleFleet_Listener() {
	cluster := holdertest.NewStore(nil)
	for _, replica := range []string{"r1", "r2"} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			log.Fatal(err)
		}
		defer l.Close()
		f, err := fleet.Join(context.Background(), fleet.Config[*atomic.Int64]{
			Name: "counts", Cluster: cluster, Replica: replica, Addr: l.Addr().String(),
			Open: func(context.Context, string, *holder.Lease) (*atomic.Int64, error) { return new(atomic.Int64), nil },
		})
		if err != nil {
			log.Fatal(err)
		}
		defer f.Close()
		go serveCounts(f, l)

		response, err := http.Post("http://"+l.Addr().String()+"/count/ann", "", nil)
		if err != nil {
			log.Fatal(err)
		}
		var count int
		_, _ = fmt.Fscan(response.Body, &count)
		response.Body.Close()
		fmt.Println(count)
	}
	// Output:
	// 1
	// 2
}
