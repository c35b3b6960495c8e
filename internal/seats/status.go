package seats

import (
	"cmp"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"example.com/tenure"
	"example.com/tenure/auth"
	"example.com/tenure/internal/exposition"
	"example.com/tenure/internal/httpapi"
	"example.com/tenure/internal/input"
	"example.com/tenure/internal/outcome"
)

var _ httpapi.Keeper = (*Keeper)(nil)

// Attach implements [httpapi.Keeper].
func (k *Keeper) Attach(status func() httpapi.Status) { k.status.Store(&status) }

func (k *Keeper) ownStatus() httpapi.Status { return (*k.status.Load())() }

// Ready returns nil if the replica reaches a leader. Until it has been ready once, it must
// also vote or be surplus, so that a rollout does not stop the next voter too early.
func (k *Keeper) Ready() error {
	b, connected := k.bench()
	votes := standing(k.standing.Load()) == voting && k.seated.Load()
	switch {
	case k.Err() != nil:
		return &tenure.UnavailableError{Reason: "the node has stopped", Err: k.Err()}
	case k.leavingFor() > 0:
		return refuse("the replica is shutting down")
	case k.Alive() != nil:
		return refuse("%v", k.Alive())
	case !connected:
		return refuse("%s", k.advice())
	case !k.reached.Load():
		return k.errUnreached()
	case k.checkTTL() != nil:
		return k.checkTTL()
	case k.settled.Load() || votes || b.taken() >= k.cfg.Count && !b.seats(k.ID()):
		k.settled.Store(true)
		return nil
	case b.taken() == 0 && len(k.Lineage().Predecessors) > 0:
		return refuse("the recovered cluster grants nothing for %v, until the old cluster's leases have expired", largestTTL(k.Lineage()))
	case k.hasNamesake(b):
		return refuse("a replica at another address still has a seat under the ID %s", k.ID())
	}
	return refuse("the replica is becoming a voter")
}

func (k *Keeper) errUnreached() error {
	return refuse("no voter has reached this replica at %s yet%s: check its advertised address and the firewall", k.cfg.Node.Advertise, k.lastError())
}

// lastError returns a remark on the last failure to connect, or "".
func (k *Keeper) lastError() string {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.known.lastErr == nil {
		return ""
	}
	return " (last error: " + outcome.Reason(k.known.lastErr) + ")"
}

func (k *Keeper) checkTTL() error { return CheckTTL(k.cfg.TTL, largestTTL(k.Lineage())) }

func refuse(format string, args ...any) error {
	return &tenure.UnavailableError{Reason: fmt.Sprintf(format, args...)}
}

// command returns a command line that works on this replica's host. A node's certificate has every right.
func (k *Keeper) command(name, addr string, flags ...string) string {
	words := append([]string{"tenure", name, "--addr", addr}, flags...)
	if secure := k.cfg.Node.TLS; secure != nil {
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
	abs, _ := filepath.Abs(path) // it is empty after an error
	return cmp.Or(abs, path)
}

// recoverCommand is for a cluster that a replica remembers.
func (k *Keeper) recoverCommand(addr string) string {
	return k.command("recover", addr, "--old-cluster-is-gone")
}

// unknownClusterAdvice is for a cluster that no seed knows. It may be running at other addresses,
// where a recovery cannot see it. The command assumes that it had this replica's settings.
func (k *Keeper) unknownClusterAdvice() string {
	largest := cmp.Or(k.cfg.Node.LargestTTL, DefaultLargestTTL)
	command := k.command("recover", k.cfg.Node.Advertise, "--old-cluster-is-gone", "--old-cluster", UnknownCluster, "--largest-ttl", largest.String())
	return "check the volumes, and add any running replica to the seeds; only if none of its replicas runs at any address, run " +
		command + " (with the old cluster's largest TTL, if that was higher)"
}

// advice says what an operator can do for a replica that reaches no leader.
func (k *Keeper) advice() string {
	k.mu.Lock()
	known := k.known
	operating := k.operating
	k.mu.Unlock()
	addr := k.cfg.Node.Advertise
	found := known.surveyed
	if operating {
		return fmt.Sprintf("the replica at %s is running an init or a recovery", addr)
	}
	led := func(s httpapi.Status) bool { return followsLeader(s) && s.ClusterID == known.ClusterID }
	if time.Since(known.ledAt) < staleAfter || slices.ContainsFunc(found.replicas, led) {
		return fmt.Sprintf("the replica at %s is connecting to its cluster's voters at %s%s", addr, strings.Join(k.voters(), ", "), k.lastError())
	}
	if known.ClusterID != "" {
		if err := k.checkRival(known.ClusterID, nil); err != nil {
			return err.Error()
		}
	}
	if known.custody != "" {
		return known.custody
	}
	if known.ClusterID != "" || slices.ContainsFunc(found.replicas, knowsCluster) {
		return "no leader responds: start a majority of the voters, or if they are lost permanently, run " + k.recoverCommand(addr)
	}
	if len(found.fixed) > 0 {
		return fmt.Sprintf("the node at %s has fixed peers: restart the voters with seeds before the other replicas", found.fixed[0].Addr)
	}
	text := fmt.Sprintf("no cluster named %q responds at %s", k.cfg.Name, strings.Join(k.cfg.Seeds, ", "))
	cause := found.lookupErr
	for _, err := range found.unidentified {
		cause = err
	}
	if cause != nil {
		text += " (" + outcome.Reason(cause) + ")"
	}
	return fmt.Sprintf("%s: to create one, run %s; if one existed, %s", text, k.command("init", addr), k.unknownClusterAdvice())
}

func knowsCluster(s httpapi.Status) bool { return s.Seats.ClusterID != "" }

// Seats implements [httpapi.Keeper].
func (k *Keeper) Seats() *httpapi.Seats {
	b, connected := k.bench()
	s := &httpapi.Seats{Name: k.cfg.Name, Count: k.cfg.Count, Connected: connected, Closing: k.closing.Load(), AutoRecover: k.recorded()}
	s.Holders = []httpapi.Seat{} // JSON has empty lists, and not null
	s.Voters = append([]string{}, k.voters()...)
	for i, seat := range b {
		if !seat.vacant() {
			s.Holders = append(s.Holders, httpapi.Seat{Number: i, ID: seat.id, Addr: seat.addr, Domain: seat.domain})
		}
	}
	switch crowded := b.crowded(); {
	case !connected:
	case k.rival() != "":
		s.Problem = k.rival()
	case b.taken() < k.cfg.Count:
		s.Problem = fmt.Sprintf("only %d of %d seats are held; if that lasts, run at least %[2]d replicas", b.taken(), k.cfg.Count)
	case crowded >= 0:
		s.Problem = fmt.Sprintf("the failure domain %q has a majority of the votes; if that lasts, run replicas in at least three domains", b[crowded].domain)
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	s.Lineage = k.known.Lineage // read together with operating, so that a rival sees one of the two
	s.Operating = k.operating
	s.Recorded = k.known.recorded
	if connected {
		s.Problem = cmp.Or(s.Problem, k.known.custody)
	}
	return s
}

// WriteMetrics writes the metrics of the seats, and those of the node if it is a member.
func (k *Keeper) WriteMetrics(w io.Writer) error {
	b, connected := k.bench()
	var out exposition.Writer
	out.Gauge("tenure_seats", "Number of voter seats.", float64(k.cfg.Count))
	out.Gauge("tenure_seats_held", "Voter seats that a replica holds.", float64(b.taken()))
	out.Gauge("tenure_seats_connected", "1 while this voter or spare reaches a leader.", exposition.Flag(connected))
	out.Gauge("tenure_seats_concentrated", "1 while one failure domain has a majority of the held seats.", exposition.Flag(b.crowded() >= 0))
	out.Gauge("tenure_seats_rival", "1 while this replica finds another working cluster with the same name.", exposition.Flag(k.rival() != ""))
	_, err := out.WriteTo(w)
	if err != nil || standing(k.standing.Load()) == outside {
		return err
	}
	return k.node.Load().WriteMetrics(w)
}
