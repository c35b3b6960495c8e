package main

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"example.com/tenure/node"
)

type settings struct {
	id, httpAddr, nodeAddr    string
	peers                     []node.Peer
	data, store               string
	ttl, idle                 time.Duration
	certFile, keyFile, caFile string
}

func parseFlags(args []string) (settings, error) {
	var s settings
	flags := flag.NewFlagSet("notes", flag.ExitOnError)
	flags.StringVar(&s.id, "id", "r1", "`name` of this replica and its node")
	flags.StringVar(&s.httpAddr, "http", "127.0.0.1:8001", "`HOST:PORT` of the API, as the other replicas reach it")
	flags.Func("peers", "all nodes as `ID=HOST:PORT,...` (default: this one alone at 127.0.0.1:7501)", s.addPeers)
	flags.StringVar(&s.data, "data", "notes-data", "data `directory`; the node uses DATA/node-ID")
	flags.StringVar(&s.store, "store", "", "`location` of the notes, shared by all replicas (default DATA/store)")
	flags.DurationVar(&s.ttl, "ttl", 3*time.Second, "lease TTL")
	flags.DurationVar(&s.idle, "idle", 5*time.Minute, "close a tenant after this long without a request")
	flags.StringVar(&s.certFile, "tls-cert", "", "node certificate `file` (PEM); enables mutual TLS between replicas")
	flags.StringVar(&s.keyFile, "tls-key", "", "private key `file` (PEM)")
	flags.StringVar(&s.caFile, "tls-ca", "", "trusted CA certificates `file` (PEM)")
	if err := flags.Parse(args); err != nil {
		return s, err
	}
	if flags.NArg() > 0 {
		return s, fmt.Errorf("unexpected argument %q; see --help", flags.Arg(0))
	}
	if len(s.peers) == 0 {
		s.peers = []node.Peer{{ID: s.id, Addr: "127.0.0.1:7501"}}
	}
	self := slices.IndexFunc(s.peers, func(p node.Peer) bool { return p.ID == s.id })
	if self < 0 {
		return s, fmt.Errorf("--peers does not list --id %q", s.id)
	}
	s.nodeAddr = s.peers[self].Addr
	s.store = cmp.Or(s.store, filepath.Join(s.data, "store"))
	return s, s.validateTLS()
}

func (s *settings) addPeers(list string) error {
	for peer := range strings.SplitSeq(list, ",") {
		id, addr, ok := strings.Cut(peer, "=")
		if !ok {
			return fmt.Errorf("%q is not ID=HOST:PORT", peer)
		}
		s.peers = append(s.peers, node.Peer{ID: id, Addr: addr})
	}
	return nil
}

func (s settings) validateTLS() error {
	if s.certFile != "" && s.keyFile != "" && s.caFile != "" {
		return nil
	}
	if s.certFile+s.keyFile+s.caFile != "" {
		return errors.New("--tls-cert, --tls-key and --tls-ca must be given together")
	}
	for _, addr := range []string{s.httpAddr, s.nodeAddr} {
		if host, _, _ := net.SplitHostPort(addr); host != "localhost" && !net.ParseIP(host).IsLoopback() {
			return fmt.Errorf("%q is not a loopback HOST:PORT; other addresses need --tls-cert, --tls-key and --tls-ca", addr)
		}
	}
	return nil
}
