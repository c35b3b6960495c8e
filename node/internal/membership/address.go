package membership

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"example.com/tenure"
	"example.com/tenure/internal/wire"
	"example.com/tenure/node/internal/identity"
	"example.com/tenure/node/internal/lifetime"
	"example.com/tenure/node/internal/peers"
)

// This file finds nodes that have restarted at another address, even if a majority has moved.
//
// Raft's configuration has the addresses, but only a leader can change it, and electing a leader
// may need the votes of the nodes that have moved. An address is therefore only a hint. Both ends
// of a connection identify themselves by their ID and incarnation.
//
// A node without a leader contacts every address at which a member may be. Each request reports the
// node's own address, and each response lists further addresses to try. Raft can then reach a
// member at the address of its last contact. Once there is a leader, each node that has moved asks
// that leader to correct the configuration.

// Greeted records a peer's handshake, and logs an error if the peer uses a copy of this node's data
// directory.
func (m *Membership) Greeted(peer wire.Hello) {
	if peer.NodeID == "" {
		return
	}
	m.peers.Heard(peer)
	if m.port.Load() == nil {
		return // This node does not know its own address yet.
	}
	if self := m.self.Get(); peer.NodeID == self.ID && peer.Incarnation == self.Incarnation && peer.Addr != m.Addr() {
		m.log.Error("another process was started with a copy of this node's data directory: stop that process and retire the copy", "addr", peer.Addr)
	}
}

// SilenceOf returns the time since this node's last contact with a server. The result is at most
// this node's uptime.
func (m *Membership) SilenceOf(server raft.ServerID) time.Duration {
	return min(m.life.Uptime(), time.Since(m.peers.Get(server).HeardAt))
}

// nowhere is the suffix of a placeholder address. The configuration lists a member that has moved
// under its ID and this suffix, until the member reports its new address.
const nowhere = wire.Nowhere

// Find returns the addresses at which a server may be: first the one in Raft's configuration, and
// then that of the last contact. If the server's data directory was copied, this order keeps its
// peers from using the copy while the original responds.
func (m *Membership) Find(server raft.ServerID) (id, incarnation string, addrs []string) {
	for _, s := range m.raft.Latest().Servers {
		if s.ID == server && !strings.HasSuffix(string(s.Address), nowhere) {
			addrs = append(addrs, string(s.Address))
		}
	}
	if heard := m.peers.Get(server).Addr; heard != "" && !slices.Contains(addrs, heard) {
		addrs = append(addrs, heard)
	}
	id, incarnation = identity.SplitServerID(server)
	return id, incarnation, addrs
}

// places returns all addresses at which a member may be, as far as this node knows.
func (m *Membership) places() []string {
	var addrs []string
	for _, s := range m.raft.Latest().Servers {
		_, _, of := m.Find(s.ID)
		addrs = append(addrs, of...)
	}
	return addrs
}

// manyPlaces limits the number of addresses that one call of meet contacts.
const manyPlaces = 1 << 10

// meet contacts every address at which a member may be, and every further address that the
// responses list.
func (m *Membership) meet(timeout time.Duration) {
	ctx, cancel := context.WithTimeout(m.life.Context(), timeout)
	defer cancel()
	var visits sync.WaitGroup
	var mu sync.Mutex
	// After a restart the node also visits its own advertised address: a name may
	// point to another host by now.
	seen := map[string]bool{m.Addr(): m.isCleared()}
	var visit func(addrs []string)
	visit = func(addrs []string) {
		mu.Lock()
		defer mu.Unlock()
		for _, addr := range addrs {
			if seen[addr] || len(seen) > manyPlaces {
				continue
			}
			seen[addr] = true
			visits.Go(func() {
				who, err := m.lookAt(ctx, addr)
				var refused *wire.Refused
				switch {
				case errors.As(err, &refused):
					m.Succeeded(refused.Peer)
				case err != nil:
				case m.copied(who) && m.yieldsTo(who, addr):
					m.life.Fail(fmt.Errorf("at %s %w", addr, errCopied))
				default:
					visit(who.Places)
				}
			})
		}
	}
	visit(append(m.places(), m.cfg.Addrs()...))
	visits.Wait()
}

// lookAt asks the node at addr for its identity, records the contact, and exchanges known moves
// with that node.
func (m *Membership) lookAt(ctx context.Context, addr string) (*wire.Identity, error) {
	if strings.HasSuffix(addr, nowhere) {
		return nil, errors.New("the member's new address is not known yet") // This avoids a DNS lookup.
	}
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	conn, peer, err := m.conns.Get(ctx, addr)
	if err != nil {
		return nil, err
	}
	who := &wire.Identity{}
	if err := conn.Ask(ctx, wire.OpIdentify, 0, wire.Identify{KnownMoves: m.KnownMoves()}, who); err != nil {
		return nil, err
	}
	m.peers.Heard(peer)
	return who, m.LearnMoves(who.KnownMoves)
}

// errCopied stops a node if another process runs on a copy of its data directory.
var errCopied = errors.New("another process runs with a copy of this node's data directory: stop one of them permanently; " +
	"a new node needs its own id and an empty directory")

// copied reports whether who is another process with a copy of this node's data directory. Both
// processes would vote as the same server, so only the one at the configured address may continue.
func (m *Membership) copied(who *wire.Identity) bool {
	self := m.self.Get()
	return who.Process != m.process && who.ID == self.ID && who.Incarnation == self.Incarnation
}

// checkCopied returns an error if a process with a copy of this node's data directory runs at last,
// which is the node's previous address. A restored directory has no previous address, so the check
// then uses Config.Addrs.
func (m *Membership) checkCopied(ctx context.Context, last string) error {
	places := []string{last}
	if last == identity.RestoredAddr {
		places = m.cfg.Addrs()
	}
	found := make([]error, len(places)+1)
	var visits sync.WaitGroup
	for i, addr := range places {
		if addr == "" || addr == m.Addr() {
			continue
		}
		visits.Go(func() {
			if who, err := m.lookAt(ctx, addr); err == nil && m.copied(who) {
				found[i] = fmt.Errorf("at %s %w", addr, errCopied)
			}
		})
	}
	visits.Wait()
	found[len(places)] = ctx.Err() // After a cancellation, the check may be incomplete.
	return errors.Join(found...)
}

// announce makes this node's address known, until the node stops. While no leader contacts the
// node, it contacts the other members. Once a leader does, it verifies its address in the
// configuration.
func (m *Membership) announce() {
	missing := 0
	for known := false; m.life.Running(); m.life.Pause(lifetime.OnGrid(lifetime.Grid)) {
		if silence := m.raft.Silence(); silence < 0 || silence >= peers.ProbeInterval {
			known = false
			m.meet(surveyTimeout)
			continue
		}
		if known {
			continue
		}
		var err error
		if known, err = m.tellAddress(&missing); err != nil {
			m.log.Debug("the cluster has not confirmed this node's address", "error", err)
		}
	}
}

// lookPatience is the number of checks in which a node must fail to reach itself at its listed
// address, before it replaces that address with the advertised one. A DNS name can take a while to
// resolve to the node.
const lookPatience = 3

// tellAddress reports whether the cluster's configuration has a correct address for this node, and
// otherwise asks the leader to change it. It relies on the leader's list instead of the stored
// address, because the node may have moved twice, or may have stopped before it stored a change. A
// listed name or address that leads to this process is kept.
func (m *Membership) tellAddress(missing *int) (known bool, err error) {
	ctx, cancel := context.WithTimeout(m.life.Context(), admissionTimeout)
	defer cancel()
	members, err := m.raft.Members(ctx, 1)
	if err != nil {
		return false, err
	}
	self, now := m.self.Get(), m.Addr()
	i := slices.IndexFunc(members, func(o tenure.Member) bool { return o.ID == self.ID && o.Incarnation == self.Incarnation })
	if i < 0 {
		return false, errors.New("this node is not a member")
	}
	listed := members[i]
	if listed.Addr == now {
		if self.Addr != now {
			_ = m.self.Change(func(i *identity.Identity) error { i.Addr = now; return nil })
		}
		return true, nil
	}
	who, err := m.lookAt(ctx, listed.Addr)
	switch {
	case err == nil && who.Process == m.process:
		return true, nil
	case err == nil && m.copied(who):
		err := fmt.Errorf("at %s %w", listed.Addr, errCopied)
		m.life.Fail(err)
		return false, err
	}
	*missing++
	if *missing < lookPatience && self.Addr != listed.Addr && !strings.HasSuffix(listed.Addr, nowhere) {
		return false, fmt.Errorf("this node is not reachable at its listed address %s", listed.Addr)
	}
	err = m.Join(ctx, &wire.Join{ID: self.ID, Incarnation: self.Incarnation, Addr: now, Nonvoter: !listed.Voter}, 1)
	var refused *tenure.InvalidError
	if errors.As(err, &refused) && refused.Field == doubledField { // The leader has found a copy that this node cannot reach.
		m.life.Fail(fmt.Errorf("at %s %w", listed.Addr, errCopied))
	}
	return false, err
}
