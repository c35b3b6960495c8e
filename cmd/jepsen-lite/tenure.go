package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"example.com/tenure/internal/chaosenv"
	"example.com/tenure/internal/httpapi"
	jepsenlite "example.com/tenure/jepsen-lite"
	"example.com/tenure/jepsen-lite/nemesis"
)

// This file implements --tenure, which configures a program through the variables that service.Parse
// and package embedded read.

// tenureSettings are the templates of those variables.
var tenureSettings = []string{
	chaosenv.Configured + "=1",
	"TENURE_ID={name}",
	"TENURE_HTTP={addr}",
	"TENURE_ADVERTISE={advertise}",
	"TENURE_NODE_LISTEN={addr2}",
	"TENURE_NODE_ADVERTISE={advertise2}",
	"TENURE_SEEDS={seeds2}",
	"TENURE_ADMIN={addr3}",
	"TENURE_DATA={dir}",
	"TENURE_STORE={shared}",
	"TENURE_TTL={ttl}",
}

// These are the indexes of {addr2} and {addr3} in a replica's addresses.
const nodePort, adminPort = 1, 2

// maxPorts is the number of addresses that placeholders can name.
const maxPorts = 9

// adminTime is how long a program may take to call service.Start or embedded.Open, unless --start-timeout is given.
const adminTime = 10 * time.Second

const tenureAdvice = "--tenure needs a program that takes its options from service.Parse, or uses package app, or package embedded with Voters. " +
	"For another program, omit --tenure, and pass placeholders such as {addr} and {dir} to its own flags"

// settings returns the templates of the variables that the start command gets.
func (s *replicas) settings() []string {
	all := []string{chaosenv.Replica + "={name}"}
	if s.tenure {
		return slices.Concat(all, tenureSettings, []string{chaosenv.Control + "=" + s.control})
	}
	return all
}

// inherited returns the variables that commands inherit. With --tenure it omits all of Tenure's,
// which may name a real store or cluster.
func (s *replicas) inherited() []string {
	return slices.DeleteFunc(os.Environ(), func(entry string) bool { return s.tenure && strings.HasPrefix(entry, "TENURE_") })
}

// setTenure supplies the default of --ready, and adds the creation of the cluster to --init.
func (s *service) setTenure() {
	c := &s.config
	if c.Ports < maxPorts { // The user's commands may use any of the earlier addresses.
		c.Ports++
		s.control = fmt.Sprintf("{addr%d}", c.Ports)
	}
	if c.Ready == nil {
		c.Ready = s.checkTenureReady
		s.ready = endpoint{method: http.MethodGet, url: "http://{addr3}/readyz"}
	}
	pending := c.Init // The command of --init must not run again after it has succeeded.
	c.Init = func(ctx context.Context, r jepsenlite.Replica) error {
		var commandErr error
		if pending != nil {
			commandErr = pending(ctx, r)
		}
		if commandErr == nil {
			pending = nil
		}
		return cmp.Or(commandErr, s.createCluster(ctx, r)) // The command may have failed for lack of a cluster.
	}
}

// isEmbedded reports whether package embedded listens at the replica's control address.
func (s *service) isEmbedded(r jepsenlite.Replica) bool {
	return s.control != "" && accepts(r.Listen[len(r.Listen)-1])
}

func (s *service) callEmbedded(ctx context.Context, r jepsenlite.Replica, method, path string) error {
	_, _, err := s.call(ctx, endpoint{method: method, url: "http://" + s.control + path}, r, "", 0)
	return err
}

// checkTenureReady asks package embedded only if the program has never opened an admin port, at which
// it may wait for more than the cluster.
func (s *service) checkTenureReady(ctx context.Context, r jepsenlite.Replica) error {
	if s.hasAdmin.Load() || accepts(r.Listen[adminPort]) {
		s.hasAdmin.Store(true)
		return s.checkReady(ctx, r)
	}
	return s.callEmbedded(ctx, r, http.MethodGet, chaosenv.ReadyPath)
}

// awaitAdmin ends the run unless the replica opens its admin port or its control port. service.Start and
// embedded.Open do that without waiting for the cluster.
func (s *service) awaitAdmin(ctx context.Context, r jepsenlite.Replica) error {
	began := time.Now()
	for !accepts(r.Listen[adminPort]) && !s.isEmbedded(r) {
		if !nemesis.Sleep(ctx, 50*time.Millisecond) {
			return errors.New("it does not listen at TENURE_ADMIN")
		}
		if !s.patient && time.Since(began) > adminTime {
			err := fmt.Errorf("%w: %s does not listen at TENURE_ADMIN=%s after %v. If it only starts slowly, pass --start-timeout", errUsage, r.Name, r.Listen[adminPort], adminTime)
			s.fail(s.withLogs(err))
			return err
		}
	}
	s.tookSettings = true
	return nil
}

// createCluster does what 'tenure init' does. Unlike AutoRecover, that needs no store, and leaves
// the program's behavior under faults as it is in production.
func (s *service) createCluster(ctx context.Context, r jepsenlite.Replica) error {
	if err := s.awaitAdmin(ctx, r); err != nil {
		return err
	}
	if s.isEmbedded(r) {
		return s.callEmbedded(ctx, r, http.MethodPut, chaosenv.ClusterPath)
	}
	client, err := httpapi.NewClient(r.Listen[nodePort])
	if err != nil {
		return err
	}
	defer client.Close()
	_, err = client.Init(ctx)
	if err == nil || s.checkReady(ctx, r) == nil { // AutoRecover or --init may have created the cluster.
		return nil
	}
	return fmt.Errorf("%w. If the replicas use TLS, pass --init 'tenure init --addr {addr2}' with the flags for its certificates", err)
}
