package service

import (
	"flag"
	"strconv"
	"strings"

	"example.com/tenure/internal/input"
	"example.com/tenure/internal/launch"
)

// addClusterFlags declares the flags of voter seats, and those that a node shares with 'tenure serve'.
func (o *Options) addClusterFlags(flags *flag.FlagSet) {
	own := flag.NewFlagSet("", flag.ContinueOnError)
	seeds := &list[string]{items: &o.Seeds, parse: func(addr string) (string, error) { return addr, nil }}
	own.Var(seeds, "seeds", "`HOST:PORT,...` of replicas' nodes, such as one DNS name, instead of --peers; the replicas then choose their voters, and --id, --http and --node-listen default to this host's name and interfaces")
	own.Func("voters", "`number` of voters with --seeds, 3 or 5 (default 3)", func(text string) (err error) {
		o.Voters, err = strconv.Atoi(strings.TrimSpace(text))
		if err != nil || o.Voters == 0 {
			return invalid("--voters", text, "3 or 5")
		}
		return nil
	})
	own.Var((*input.Bool)(&o.AutoRecover), "auto-recover", "with --seeds, create the cluster, and recover it about 40 s after it has lost its majority; a record in --store decides when, and a long outage of that store stops all holders")
	own.StringVar(&o.Domain, "failure-domain", o.Domain, "`name` of this replica's host or zone; with --seeds, the votes spread over the domains")
	own.StringVar(&o.NodeAdvertise, "node-advertise", o.NodeAdvertise, "`HOST:PORT` at which other replicas reach the node, with --seeds (default this host's IP address)")
	own.StringVar(&o.tokens, "tokens", o.tokens, "API token `file`, as written by 'tenure cert token'")
	for _, f := range launch.Flags(&o.nodeFlags) {
		if f.Value == "" {
			own.BoolFunc(f.Name, f.Usage, f.Set)
		} else {
			own.Func(f.Name, "`"+f.Value+"`: "+f.Usage, f.Set)
		}
	}
	o.declare(flags, own)
	seeds.given = false // a flag replaces the variable's list
}
