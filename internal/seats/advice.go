package seats

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"example.com/tenure"
	"example.com/tenure/auth"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/input"
	"example.com/tenure/internal/outcome"
	"example.com/tenure/internal/seats/view"
)

// lookElsewhere is the advice of a replica that reaches no other replica. Such a replica cannot know whether
// the cluster is lost, and a recovery in parallel with a working cluster would create a second one.
const lookElsewhere = "check this replica's volume, seeds and network, and read the status of another replica; if none runs, start one"

// An advisor explains to an operator what keeps a replica from working, and what to do about it.
type advisor struct {
	cfg   *Config
	view  *view.View
	peers *surveyor
	store *recordStore
	local *localNode
	conn  *connection
}

// noLeader says what an operator can do for a replica that reaches no leader.
func (a *advisor) noLeader() string {
	known := a.view.Snapshot()
	addr := a.cfg.Node.Advertise
	found := a.peers.lastSurvey()
	if known.Operating {
		return fmt.Sprintf("the replica at %s is running an init or a recovery", addr)
	}
	// The node's status includes this advice, so reading that status here would recurse.
	if a.local.unconfirmed.Load() {
		if err := checkLone(a.cfg, httpapi.Status{ClusterID: known.ClusterID, Addr: addr}, found); err != nil {
			return outcome.Reason(err)
		}
	}
	led := func(s httpapi.Status) bool { return followsLeader(s) && s.ClusterID == known.ClusterID }
	if time.Since(known.LedAt) < staleAfter || slices.ContainsFunc(found.replicas, led) {
		return fmt.Sprintf("the replica at %s is connecting to its cluster's voters at %s%s", addr, strings.Join(known.Voters(), ", "), a.conn.lastError())
	}
	if known.ClusterID != "" {
		if err := a.peers.checkRival(known.ClusterID, nil); err != nil {
			return err.Error()
		}
	}
	if clusters := a.peers.candidates(found); known.ClusterID == "" && len(clusters) > 1 {
		return fmt.Sprintf("found %s under the name %q, so this replica joins none: %s", describeClusters(clusters), a.cfg.Name, separateEnvironments)
	}
	if _, problem := a.store.status(); problem != "" {
		return problem
	}
	if i := slices.IndexFunc(found.replicas, hasLeader); i >= 0 {
		return fmt.Sprintf("the replica at %s reaches a leader, but this one does not%s: check this replica's network", found.replicas[i].Addr, a.conn.lastError())
	}
	if slices.ContainsFunc(found.replicas, knowsCluster) || known.ClusterID != "" && len(found.replicas) > 0 {
		return fmt.Sprintf("no leader responds, here or at %s: start a majority of the voters, or if they are lost permanently, run %s", found.replicas[0].Addr, a.cfg.recoverCommand(addr))
	}
	if known.ClusterID != "" {
		return "no leader responds, and neither does another replica, so the cluster may work without this one: " + lookElsewhere
	}
	if len(found.fixed) > 0 {
		return fmt.Sprintf("the node at %s has fixed peers: restart the voters with seeds before the other replicas", found.fixed[0].Addr)
	}
	text := fmt.Sprintf("no cluster named %q responds at %s", a.cfg.Name, strings.Join(a.cfg.Seeds, ", "))
	cause := found.lookupErr
	for _, err := range found.unidentified {
		cause = err
	}
	if cause != nil {
		text += " (" + outcome.Reason(cause) + ")"
	}
	ifExisted := lookElsewhere
	if len(found.replicas) > 0 {
		ifExisted = a.cfg.unknownClusterAdvice()
	}
	return fmt.Sprintf("%s: to create one, run %s; if one existed, %s", text, a.cfg.command("init", addr), ifExisted)
}

func (a *advisor) checkTTL() error { return a.cfg.CheckTTL(largestTTL(a.view.Lineage())) }

// rival describes another working cluster with the same name, or returns "".
func (a *advisor) rival() string {
	addr := a.view.Rival()
	if addr == "" {
		return ""
	}
	return fmt.Sprintf("another cluster runs under the name %q at %s, so keys can have two owners: %s", a.cfg.Name, addr, separateEnvironments)
}

// command returns a command line that works on this replica's host. It uses the node's certificate, which has
// every permission.
func (c *Config) command(name, addr string, flags ...string) string {
	words := append([]string{"tenure", name, "--addr", addr}, flags...)
	if secure := c.Node.TLS; secure != nil {
		cert, key, ca := "CERT_FILE", "KEY_FILE", "CA_FILE"
		if files, ok := secure.Credentials.(*auth.FileSet); ok {
			cert, key, ca = files.Paths()
			cert, key, ca = absolute(cert), absolute(key), absolute(ca)
		}
		words = append(words, "--tls-cert", cert, "--tls-key", key, "--tls-ca", ca)
		if secure.NodeName != "" {
			words = append(words, "--tls-node-name", secure.NodeName)
		}
	}
	for i, word := range words {
		words[i] = input.ShellQuote(word)
	}
	return "'" + strings.Join(words, " ") + "'"
}

func absolute(path string) string {
	abs, _ := filepath.Abs(path) // After an error, abs is empty and path is used.
	return cmp.Or(abs, path)
}

// recoverCommand returns the command that recovers a cluster whose ID a replica still knows.
func (c *Config) recoverCommand(addr string) string {
	return c.command("recover", addr, "--old-cluster-is-gone")
}

// unknownClusterAdvice explains how to recover a cluster that no seed knows. That cluster may be running at
// other addresses, where a recovery cannot see it. The suggested command assumes that the cluster had this
// replica's settings.
func (c *Config) unknownClusterAdvice() string {
	largest := cmp.Or(c.Node.LargestTTL, DefaultLargestTTL)
	command := c.command("recover", c.Node.Advertise, "--old-cluster-is-gone", "--old-cluster", UnknownCluster, "--largest-ttl", largest.String())
	return "check the volumes and the status of the other replicas, and add any that runs to the seeds; only if none of its replicas runs at any address, run " +
		command + " (with the old cluster's largest TTL, if that was higher)"
}

func refuse(format string, args ...any) error {
	return &tenure.UnavailableError{Reason: fmt.Sprintf(format, args...)}
}

// unfinished is like refuse, for a command that may have had an effect.
func unfinished(format string, args ...any) error {
	return &tenure.UnavailableError{MaybeApplied: true, Reason: fmt.Sprintf(format, args...)}
}
