package main

import (
	"flag"
	"fmt"
	"runtime"

	"example.com/tenure/node"
)

// printVersion prints the release of Tenure that this program is part of.
func printVersion(args []string, env environment) (int, error) {
	if _, err := parse(flag.NewFlagSet("version", flag.ContinueOnError), args, 0); err != nil {
		return 0, err
	}
	_, err := fmt.Fprintf(env.stdout, "jepsen-lite %s %s %s/%s\n", node.BuildVersion(), runtime.Version(), runtime.GOOS, runtime.GOARCH)
	return exitValid, err
}
