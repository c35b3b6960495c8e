// Command cobra is the guide's cobra program. It is in testdata because Tenure does not
// depend on cobra: copy it into a module of your own.
package main

import (
	"os"

	"github.com/spf13/cobra"

	"example.com/tenure/embedded"
	"example.com/tenure/node"
)

type settings struct{ Dir, Addr string } // sent to the child as JSON

func configFrom(s settings) (embedded.Config, error) {
	peers := []node.Peer{{ID: "r1", Addr: s.Addr}}
	return embedded.Config{Node: node.Config{ID: "r1", Dir: s.Dir, Listen: s.Addr, Peers: peers}}, nil
}

func main() {
	nodes := embedded.MainWith(configFrom)
	var s settings
	serve := &cobra.Command{Use: "serve", RunE: func(cmd *cobra.Command, _ []string) error {
		r, err := nodes.Open(cmd.Context(), s)
		if err != nil {
			return err
		}
		defer r.Close()
		_, err = r.Holder().AcquireWait(cmd.Context(), "tenant-42")
		return err
	}}
	serve.Flags().StringVar(&s.Dir, "dir", "data", "the node's data directory")
	serve.Flags().StringVar(&s.Addr, "addr", "127.0.0.1:7501", "the node's address")
	if err := serve.Execute(); err != nil {
		os.Exit(1)
	}
}
