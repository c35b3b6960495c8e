package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"

	"example.com/tenure/internal/input"
	"example.com/tenure/internal/launch"
	"example.com/tenure/internal/member"
	"example.com/tenure/internal/seats"
	"example.com/tenure/node"
)

const seedsVariable = "TENURE_SEEDS"

// hasSeats reports whether the replicas choose their voters.
func (o *Options) hasSeats() bool { return len(o.Seeds) > 0 }

// resolveSeats validates the options of voter seats, and fills in the defaults that let
// every replica have the same command line.
func (o *Options) resolveSeats() (err error) {
	written := input.Split(strings.Join(o.Seeds, ","))
	_, hasVariable := os.LookupEnv(seedsVariable)
	o.emptySeeds = len(written) == 0 && (o.Seeds != nil || hasVariable && slices.Contains(o.variables, seedsVariable))
	c := member.Config{Config: seats.Config{Terms: launch.Service, Seeds: written, Count: o.Voters, Domain: o.Domain, Node: node.Config{Listen: o.NodeListen}}}
	err = c.Resolve()
	o.Seeds = c.Seeds
	o.Domain = c.Domain
	for _, seed := range written {
		err = cmp.Or(err, o.checkPlainText("--seeds", seed))
	}
	switch {
	case err != nil:
		return err
	case (o.hasSeats() || o.Voters != 0) && len(o.Peers)+len(o.Cluster) > 0:
		return errors.New("--seeds and --voters cannot be combined with --peers or --cluster: the replicas either choose their voters or have fixed ones")
	case !o.hasSeats() && o.NodeAdvertise != "":
		return invalid("--node-advertise", o.NodeAdvertise, "omitted without --seeds: a fixed voter advertises its address in --peers")
	case !o.hasSeats():
		return nil
	}
	o.NodeListen, err = o.listenAddr("--node-listen", c.Node.Listen)
	if err != nil {
		return err
	}
	c.Node = node.Config{Listen: o.NodeListen, Advertise: o.statedNodeAddr()}
	if err := c.Locate(context.Background()); err != nil {
		return err
	}
	o.derivedAddr = c.Derived
	o.NodeAdvertise, err = o.dialAddr("--node-advertise", c.Node.Advertise)
	if err != nil {
		return err
	}
	if o.defaultHTTP && !seats.OnLoopback(o.NodeAdvertise) {
		_, port, _ := net.SplitHostPort(defaultHTTP)
		o.HTTP = ":" + port
	}
	if !o.defaultID {
		return nil
	}
	switch stored := o.storedIDs(); len(stored) {
	case 0:
		o.ID = c.Node.ID
	case 1: // the host's name may have changed since
		o.ID = stored[0]
	default:
		return fmt.Errorf("--data %s has the nodes of %s: set --id, or give each replica its own directory", o.Data, strings.Join(stored, " and "))
	}
	return nil
}

// statedNodeAddr returns the node's address if the options state or imply it, and otherwise "".
func (o *Options) statedNodeAddr() string {
	listenHost, port, _ := net.SplitHostPort(o.NodeListen)
	host, _, _ := net.SplitHostPort(input.TrimAddr(o.Advertise))
	if o.NodeAdvertise == "" && host != "" && (listenHost == "" || net.ParseIP(listenHost).IsUnspecified()) {
		return net.JoinHostPort(host, port)
	}
	return o.NodeAdvertise
}

// storedIDs returns the IDs of the nodes in the data directory.
func (o *Options) storedIDs() (ids []string) {
	dir, _ := input.Path("--data", o.Data) // resolveDirectories reports the error
	entries, _ := os.ReadDir(dir)
	for _, entry := range entries {
		if id, ok := strings.CutPrefix(entry.Name(), nodeDirPrefix); ok && checkID("--data", id) == nil {
			ids = append(ids, id)
		}
	}
	return ids
}

// resolveAlone lets a replica without seeds and peers use another port than the default. A custom
// network keeps the default address, which it may map to the listener.
func (o *Options) resolveAlone() (err error) {
	listen := input.TrimAddr(o.NodeListen)
	_, port, malformed := net.SplitHostPort(listen)
	switch {
	case malformed != nil || o.Network != nil && o.Network != node.TCP():
	case seats.OnLoopback(listen) && listen != "localhost:7501": // Existing directories list that address as defaultNode.
		o.NodeListen, err = o.listenAddr("--node-listen", o.NodeListen)
		o.NodeListen = member.WithFreePort(o.NodeListen)
		o.aloneAddr = o.NodeListen
	case !strings.HasSuffix(defaultNode, ":"+port) && !o.emptySeeds:
		err = invalid("--node-listen", o.NodeListen, "on loopback for a replica that runs alone; for another address, set --peers or --seeds")
	}
	return err
}

// runsAlone reports whether the resolved options have the default peers.
func (o *Options) runsAlone() bool {
	return len(o.Peers) == 1 && o.Peers[0].Addr == cmp.Or(o.aloneAddr, defaultNode)
}

// checkAlone keeps a replica whose seeds are missing by mistake from creating its own cluster.
func (o *Options) checkAlone() error {
	var dirs []string
	for _, id := range o.storedIDs() {
		dirs = append(dirs, o.nodeDirOf(id))
	}
	switch {
	case len(o.Peers) != 1:
		return nil
	case !o.runsAlone(): // The user has listed a single voter, which may have a domain.
		return member.CheckAlone(launch.Service, "", dirs...)
	case o.Voters != 0 && !seats.OnLoopback(o.HTTP, o.NodeListen):
		return member.NeedsSeeds(launch.Service, " for a replica with --voters beyond loopback")
	case o.emptySeeds && !seats.OnLoopback(o.HTTP, o.NodeListen, o.Admin, cmp.Or(o.Advertise, o.HTTP)):
		return member.NeedsSeeds(launch.Service, " for a replica beyond loopback; to run alone, omit the flag and "+seedsVariable)
	}
	return member.CheckAlone(launch.Service, o.Domain, dirs...)
}

// checkRenamed keeps a replica with a new ID from ignoring the node on its disk. Replicas on
// one host may share a data directory, so a node that is running belongs to another one.
func (o *Options) checkRenamed() error {
	stored := o.storedIDs()
	if len(stored) != 1 || stored[0] == o.ID {
		return nil
	}
	dir := o.nodeDirOf(stored[0])
	if !seats.HasNode(dir) || !o.hasSeats() && !launch.HadSeats(dir) {
		return nil
	}
	unused, err := node.DiskStorage(dir).Open()
	if err != nil {
		return nil // its process has the lock
	}
	_ = unused.Close() // nothing was stored
	return invalid("--id", o.ID, fmt.Sprintf("%s, whose node is in %s: use that ID, or another --data", stored[0], dir))
}
