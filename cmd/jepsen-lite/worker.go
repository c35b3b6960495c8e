package main

import (
	"errors"
	"flag"
	"fmt"
	"regexp"
)

// workerFlags is the [programKind] of a worker, which gets no requests.
type workerFlags struct{}

func (s *service) declareWorkerFlags(flags *flag.FlagSet) workerFlags {
	c := &s.config
	patternVar(flags, &c.Work, "work")
	patternVar(flags, &c.Done, "done")
	flags.BoolVar(&c.LateGrants, "late-grants", false, "")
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

func patternVar(flags *flag.FlagSet, pattern **regexp.Regexp, name string) {
	flags.Func(name, "", func(text string) (err error) {
		if text == "" {
			return errors.New("must be a regular expression that matches some text of the line")
		}
		*pattern, err = regexp.Compile(text)
		return err
	})
}
