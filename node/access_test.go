package node_test

import (
	"bytes"
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/auth"
	"example.com/tenure/client"
	"example.com/tenure/node"
)

// auditLines collects the audit log of all nodes.
type auditLines chan string

func (l auditLines) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte(".audit:")) {
		l <- string(line)
	}
	return len(line), nil
}

func TestPrefixRightsOverBinaryProtocol(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, lines := newAuthority(t), make(auditLines, 1000)
		secure := &auth.TLS{Credentials: a.credentials(auth.DefaultNodeName), AllowPrefixes: map[string][]auth.Rule{
			"team": {{Role: auth.Read, Prefix: "c/"}, {Role: auth.Lease, Prefix: "a/"}, {Role: auth.Read, Prefix: "a/1"}},
		}}
		c := newVirtualCluster(t, 3, func(cfg *node.Config) {
			cfg.TLS, cfg.Logger = secure, hclog.New(&hclog.LoggerOptions{Output: lines})
		})
		ctx, leader := within(t, time.Minute), c.leader()
		long := "a/" + strings.Repeat("x", tenure.MaxKeyBytes-2)
		epochs := map[string]uint64{}
		for _, key := range []string{"a", "a/1", long, "b/1", "c/1"} {
			grant, err := acquire(ctx, leader, key, "o", "1", time.Minute, 0)
			if err != nil {
				t.Fatal(err)
			}
			epochs[key] = grant.Record.Epoch
		}
		denied := func(what string, err error) {
			t.Helper()
			if !errors.Is(err, tenure.ErrInvalid) || !strings.Contains(err.Error(), "permission denied: certificate team") {
				t.Errorf("%s: %v", what, err)
			}
		}
		for _, n := range []*node.Node{leader, c.others(leader)[0]} {
			team, err := client.Dial(client.Config{Addrs: []string{n.Addr()}, Network: pinnedNetwork{c.config("client").Network, n.Addr()}, TLS: &auth.TLS{Credentials: a.credentials("team")}})
			if err != nil {
				t.Fatal(err)
			}
			defer team.Close()
			for _, key := range []string{"a", "b/1", "c/1"} {
				_, err := acquire(ctx, team, key, "o", "1", time.Minute, time.Second)
				denied("acquire", err)
				denied("release", release(ctx, team, key, "o", epochs[key]))
				denied("release and forget", team.Release(ctx, tenure.ReleaseRequest{Owner: "o", Forget: true, Endings: []tenure.Ending{{Key: key, Epoch: epochs[key]}}})[0].Err)
				results := team.Renew(ctx, tenure.RenewRequest{Owner: "o", Renewals: []tenure.Renewal{
					{Key: key, Epoch: epochs[key], TTL: time.Minute}, {Key: "a/1", Epoch: epochs["a/1"], TTL: time.Minute},
				}})
				denied("renew", results[0].Err)
				if results[1].Err != nil {
					t.Errorf("a permitted renewal in the same request: %v", results[1].Err)
				}
				if view, err := leader.Get(ctx, key); err != nil || !view.Record.Held || view.Record.ForgottenAtEpoch == epochs[key] {
					t.Errorf("%s changed: %+v, %v", key, view, err)
				}
			}
			_, err = team.Get(ctx, "b/1")
			denied("get", err)
			_, err = team.List(ctx, tenure.Listing{Prefix: "a"})
			denied("list", err)
			for _, o := range []tenure.WatchOptions{{}, {Prefix: "a"}, {Key: "b/1"}} {
				w, err := team.Watch(o)
				if err == nil {
					_, err = w.Next(within(t, time.Second))
					w.Close()
				}
				denied("watch", err)
			}
			for limit := range 4 {
				var keys []string
				for l, more := (tenure.Listing{Limit: limit}), true; more; more = l.Cursor != "" {
					page, err := team.List(ctx, l)
					if err != nil {
						t.Fatal(err)
					}
					for _, view := range page.Views {
						keys = append(keys, view.Record.Key)
					}
					l.Cursor = page.Cursor
				}
				if !slices.Equal(keys, []string{"a/1", long, "c/1"}) {
					t.Errorf("pages of %d: %.8q", limit, keys)
				}
			}
			w, err := team.Watch(tenure.WatchOptions{Prefix: "a/", Expiry: "a/m/"})
			if err != nil {
				t.Fatal(err)
			}
			w.Close()
			if err := team.Forget(ctx, tenure.ForgetRequest{Owner: "o", Tenures: []tenure.Tenure{{Key: "a/1", Epoch: epochs["a/1"]}}})[0].Err; err != nil {
				t.Error(err)
			}
			synctest.Wait()
			log := ""
			for len(lines) > 0 {
				log += <-lines
			}
			if strings.Count(log, "forget request") != 1 || !strings.Contains(log, n.Status().ID+`.audit: forget request: caller="certificate team"`) {
				t.Errorf("want one forget, logged by the receiving node:\n%s", log)
			}
		}
	})
}

// pinnedNetwork reaches one node only, so that a follower has to forward.
type pinnedNetwork struct {
	node.Network
	addr string
}

func (p pinnedNetwork) Dial(ctx context.Context, addr string) (net.Conn, error) {
	if addr != p.addr {
		return nil, errors.New("no route to the node")
	}
	return p.Network.Dial(ctx, addr)
}
