package fleet

import (
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"

	"example.com/tenure/internal/procs"
	"example.com/tenure/jepsen-lite/plan"
)

// This file assigns connections to replicas, and records which of them the faults could reach.

// unidentified says why faults do not affect the connections to an advertised address.
const unidentified = "callers of an advertised address were not identified as replicas, so their messages passed. That needs Linux, processes that " +
	"jepsen-lite has started as its own user, and connections that stay open until the peer responds. Otherwise use {dial} or Peer.Dial"

// processesOf returns all processes of a replica, or nil unless the harness has started them.
func (s *supervisor) processesOf(name string) procs.IDs {
	switch adapter := s.cfg.Adapter.(type) {
	case interface{ processes(string) procs.IDs }: // it embeds Processes
		return adapter.processes(name)
	case interface{ AllProcesses(string) procs.IDs }: // the command's
		return adapter.AllProcesses(name)
	}
	return nil
}

// socketOwners returns the replica of each socket. Call it through s.sockets.
func (s *supervisor) socketOwners() map[procs.Socket]string {
	owners := make(map[procs.Socket]string)
	for _, r := range s.current() {
		for socket := range s.processesOf(r.Name).Sockets() {
			owners[socket] = r.Name
		}
	}
	return owners
}

// ownSockets include those of the clients, which may follow a redirect to an advertised address.
var ownSockets = procs.Share(procs.IDs{os.Getpid()}.Sockets)

// clientsHost is the relays' name for the clients. No replica or server can have it.
const clientsHost = "(clients)"

// identify names the replica that has opened a connection to the advertised address of another, or
// returns [clientsHost]. For any other caller it returns "", and no fault affects the connection.
//
// A caller that has already closed its socket, as after a timeout or a kill, can be any replica. Its
// message must not bypass a partition, so it is assigned to a blocked link if there is one.
func (s *supervisor) identify(caller, front netip.AddrPort, to string) string {
	socket := procs.FindSocket(caller, front)
	if name := s.sockets()[socket]; name != "" {
		return name
	}
	if ownSockets()[socket] {
		return clientsHost
	}
	if now := procs.FindSocket(caller, front); now != "" && now != "0" {
		return ""
	}
	for _, from := range s.faults.blockedTo(to) {
		if s.cfg.Relays[from] == "" && (s.relays.Dialed(from, to) || s.relays.Dialed(to, from)) {
			return from
		}
	}
	return ""
}

// peerLinks returns the links between some replicas on which a relay has carried a connection.
func (s *supervisor) peerLinks(among []Replica) []string {
	return slices.DeleteFunc(links(names(among), names(among)), func(link string) bool {
		from, to, _ := plan.Ends(link)
		return from == to || !s.relays.Dialed(from, to) && !s.relays.Dialed(to, from)
	})
}

// directLinks returns the links between replicas that have a connection without a relay, as in
// "r1>r2 ({addr2})".
func (s *supervisor) directLinks(replicas []Replica) (direct []string) {
	owners := make(map[procs.Socket]Replica)
	for _, r := range replicas {
		for socket := range s.processesOf(r.Name).Sockets() {
			owners[socket] = r
		}
	}
	if len(owners) == 0 {
		return nil
	}
	listens, connects := procs.Ports()
	listeners := make(map[string]Replica) // by port
	for socket, r := range owners {
		if port, ok := listens[socket]; ok {
			listeners[port] = r
		}
	}
	for socket, from := range owners {
		port := connects[socket]
		if to, ok := listeners[port]; ok && to.Name != from.Name {
			direct = append(direct, plan.Link(from.Name, to.Name)+" ("+describePort(to, port)+")")
		}
	}
	return direct
}

func describePort(r Replica, port string) string {
	switch i := slices.IndexFunc(r.Listen, func(addr string) bool { return strings.HasSuffix(addr, ":"+port) }); i {
	case -1:
		return "port " + port
	case 0:
		return "{addr}"
	default:
		return "{addr" + strconv.Itoa(i+1) + "}"
	}
}

// noteUncutLinks records the links between replicas that network faults could not reach.
func (a *Arena) noteUncutLinks(direct []string) {
	const fix = "use --tenure, or give them {members} and {advertise} (in Go, Peer.Advertise)"
	switch {
	case len(direct) > 0:
		slices.Sort(direct)
		a.rec.untested("partitions of the links %s: the replicas connect directly. To cut these links, %s", strings.Join(slices.Compact(direct), ", "), fix)
	case len(a.fleet.replicas) < 2 || len(a.fleet.peerLinks(a.fleet.replicas)) > 0:
	case slices.ContainsFunc(a.fleet.replicas, func(r Replica) bool { return a.fleet.relays.Dialed("", r.Name) }):
		a.rec.untested("partitions between replicas: %s", unidentified)
	default:
		a.rec.untested("partitions between replicas: none connected to another through a relay. If they talk to each other, %s", fix)
	}
}
