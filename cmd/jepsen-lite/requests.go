package main

import (
	"errors"
	"flag"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"example.com/tenure/internal/chaosenv"
	"example.com/tenure/internal/input"
	jepsenlite "example.com/tenure/jepsen-lite"
	"example.com/tenure/jepsen-lite/history"
)

// requestFlagNames are the flags that describe the requests to a service.
var requestFlagNames = []string{"write", "body", "read", "read-body", "setup", "setup-body", "values", "epoch", "owner", "refused", "model", "delay", "keys", "rate"}

// requestFlags is the [programKind] of a service that gets requests.
type requestFlags struct {
	write, body, read, readBody, setup, setupBody string
	keys                                          input.List
}

func (s *service) declareRequestFlags(flags *flag.FlagSet) *requestFlags {
	c, f := &s.config, new(requestFlags)
	flags.StringVar(&f.write, "write", "", "")
	flags.StringVar(&f.body, "body", "{value}", "")
	flags.StringVar(&f.read, "read", "", "")
	flags.StringVar(&f.setup, "setup", "", "")
	flags.StringVar(&f.setupBody, "setup-body", "", "")
	flags.Var(&f.keys, "keys", "")
	flags.StringVar(&c.Model, "model", jepsenlite.ModelSet, "")
	durationVar(flags, &c.Delay, "delay", 0)
	flags.Func("refused", "", s.addRefused)
	flags.StringVar(&f.readBody, "read-body", "", "")
	flags.StringVar(&s.epoch, "epoch", chaosenv.EpochHeader, "")
	flags.StringVar(&s.owner, "owner", "", "")
	flags.StringVar(&s.values, "values", "", "")
	flags.IntVar(&c.Rate, "rate", 0, "")
	return f
}

func (f *requestFlags) templates() []string {
	return []string{f.write, f.read, f.setup, f.body, f.setupBody, f.readBody}
}

func (f *requestFlags) configure(s *service, given map[string]bool) (err error) {
	c := &s.config
	if given["done"] {
		return errors.New("--done needs --work, which matches the line at the start of a job")
	}
	if len(f.keys) > 0 {
		c.Keys = f.keys
	}
	s.needsEpoch = given["epoch"] && s.epoch != ""
	s.needsOwner = s.owner != ""
	if !given["owner"] && strings.EqualFold(s.epoch, chaosenv.EpochHeader) { // Another epoch need not be that owner's.
		s.owner = chaosenv.OwnerHeader
	}
	c.Model, err = input.Choice("--model", c.Model, history.Models()...)
	if err != nil {
		return err
	}
	if c.Model == jepsenlite.ModelCounter && !given["body"] {
		f.body = "1"
	}
	used := placeholders(append([]string{f.write, f.body}, s.headers...)...)
	if slices.ContainsFunc(used, isDueTime) && !given["delay"] && c.Model == jepsenlite.ModelLater {
		c.Delay = 2 * c.TTL // so that work is still pending after a takeover
	}
	s.delay = c.Delay
	if err := f.setEndpoints(&s.httpClient); err != nil {
		return err
	}
	switch {
	case s.write.method == http.MethodGet || s.write.method == http.MethodHead:
		return fmt.Errorf("--write must not use %s, which HTTP clients repeat", s.write.method)
	case f.read == "" && c.Model != jepsenlite.ModelSet:
		return fmt.Errorf("--model %s needs --read", c.Model)
	case !slices.Contains(used, "value") && c.Model != jepsenlite.ModelCounter:
		return errors.New("--write or --body must contain {value}, unless --model is counter")
	case !slices.Contains(used, "key") && len(c.Keys) != 1:
		return errors.New("--write or --body must contain {key}, unless --keys has one key")
	case s.tenure: // The environment has the address.
		return nil
	}
	return selectsReplica("--upgrade", s.upgradeCommand) // the new release needs its address
}

func (f *requestFlags) setEndpoints(client *httpClient) (err error) {
	readMethod := http.MethodGet
	if f.readBody != "" {
		readMethod = http.MethodPost
	}
	client.write, err = parseEndpoint(f.write, http.MethodPost)
	if err != nil {
		return fmt.Errorf("--write %w", err)
	}
	client.read, err = parseEndpoint(f.read, readMethod)
	if err != nil && f.read+f.readBody != "" {
		return fmt.Errorf("--read %w", err)
	}
	client.setup, err = parseEndpoint(f.setup, http.MethodPost)
	if err != nil && f.setup+f.setupBody != "" {
		return fmt.Errorf("--setup %w", err)
	}
	client.write.flag, client.write.body = "--write", f.body
	client.read.flag, client.read.body = "--read", f.readBody
	client.setup.flag, client.setup.body = "--setup", f.setupBody
	return nil
}

func isDueTime(placeholder string) bool {
	return strings.HasPrefix(placeholder, "due") || strings.HasPrefix(placeholder, "delay")
}
