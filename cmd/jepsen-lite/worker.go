package main

import (
	"flag"
	"fmt"
	"regexp"
)

// workerFlags is the [programKind] of a worker, which gets no requests.
type workerFlags struct{}

func (s *service) declareWorkerFlags(flags *flag.FlagSet) workerFlags {
	c := &s.config
	flags.Func("work", "", func(text string) (err error) {
		c.Work, err = regexp.Compile(text)
		return err
	})
	return workerFlags{}
}

func (workerFlags) templates() []string { return nil }

func (workerFlags) configure(_ *service, given map[string]bool) error {
	for _, name := range requestFlagNames {
		if given[name] {
			return fmt.Errorf("--%s cannot be combined with --work, because a worker gets no requests", name)
		}
	}
	return nil
}
