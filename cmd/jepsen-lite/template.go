package main

import (
	"cmp"
	"encoding/base64"
	"fmt"
	"maps"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	jepsenlite "example.com/tenure/jepsen-lite"
	"example.com/tenure/jepsen-lite/plan"
)

// placeholder matches {name}. It also matches a shell's ${name}, which is left alone.
var placeholder = regexp.MustCompile(`\$?\{([a-z][a-z0-9_:-]*|env:\w+)\}`)

// variables are the values of placeholders, by name.
type variables map[string]string

// variablesOf returns the placeholders of a replica. Those of its second port end in 2.
func variablesOf(r jepsenlite.Replica, ttl time.Duration) variables {
	v := variables{
		"name": r.Name, "dir": r.Dir, "shared": r.Shared,
		"ttl": ttl.String(), "ttl_ms": strconv.FormatInt(ttl.Milliseconds(), 10),
	}
	for i, addr := range r.Listen {
		var peers, dial []string
		for _, p := range r.Peers {
			peers, dial = append(peers, p.Name+"="+p.Listen[i]), append(dial, p.Name+"="+p.Dial[i])
		}
		n := portSuffix(i)
		_, v["port"+n], _ = net.SplitHostPort(addr)
		v["addr"+n], v["peers"+n], v["dial"+n] = addr, strings.Join(peers, ","), strings.Join(dial, ",")
	}
	for i, addr := range r.Advertise {
		n := portSuffix(i)
		var members, seeds []string
		for _, p := range r.Peers {
			v["advertise"+n+":"+p.Name] = p.Advertise[i]
			members = append(members, p.Name+"="+p.Advertise[i])
			seeds = append(seeds, p.Advertise[i])
		}
		v["advertise"+n] = addr
		_, v["advertise_port"+n], _ = net.SplitHostPort(addr)
		v["members"+n] = strings.Join(members, ",")
		v["seeds"+n] = strings.Join(seeds, ",")
	}
	for name, addr := range r.Relays {
		v["relay:"+name] = addr
		_, v["relay_port:"+name], _ = net.SplitHostPort(addr)
		if name == plan.ClusterRelay {
			v["cluster"] = addr
		}
	}
	return v
}

func portSuffix(i int) string {
	if i == 0 {
		return ""
	}
	return strconv.Itoa(i + 1)
}

// blankReplica returns a replica that has the same placeholders as those of a run.
func blankReplica(c jepsenlite.Config) jepsenlite.Replica {
	addrs := make([]string, c.Ports)
	r := jepsenlite.Replica{Listen: addrs, Advertise: addrs, Relays: maps.Clone(c.Relays)}
	for name := range c.Servers {
		r.Relays[name] = ""
	}
	for i := range min(cmp.Or(c.Replicas, 3), plan.MaxReplicas) {
		r.Peers = append(r.Peers, jepsenlite.Peer{Name: plan.ReplicaName(i), Listen: addrs, Advertise: addrs, Dial: addrs})
	}
	return r
}

// encoded matches {base64 TEXT}. The text can contain placeholders.
var encoded = regexp.MustCompile(`\{base64 ((?:[^{}]|\{[^{}]*\})*)\}`)

// encode replaces each {base64 TEXT}, and leaves the other placeholders.
func (v variables) encode(text string) string {
	return encoded.ReplaceAllStringFunc(text, func(match string) string {
		return base64.StdEncoding.EncodeToString([]byte(v.expand(encoded.FindStringSubmatch(match)[1])))
	})
}

// expand replaces the placeholders in text. Values are not expanded again.
func (v variables) expand(text string) string {
	return placeholder.ReplaceAllStringFunc(text, func(match string) string {
		if value, ok := v[match[1:len(match)-1]]; ok {
			return value
		}
		return match
	})
}

// check reports the first placeholder in texts that has no value.
func (v variables) check(texts ...string) error {
	for _, name := range placeholders(texts...) {
		if _, ok := v[name]; !ok {
			return fmt.Errorf("unknown placeholder {%s}: use one of {%s}", name, strings.Join(slices.Sorted(maps.Keys(v)), "}, {"))
		}
	}
	return nil
}

// placeholders returns the names of the placeholders in texts.
func placeholders(texts ...string) []string {
	var names []string
	for _, match := range placeholder.FindAllString(strings.Join(texts, " "), -1) {
		if match[0] != '$' {
			names = append(names, match[1:len(match)-1])
		}
	}
	return names
}

var numberedPort = regexp.MustCompile(`^(?:addr|port|peers|dial|advertise|advertise_port|members|seeds)([2-9])(?::r[1-9])?$`)

// portsIn returns the highest port number that texts use.
func portsIn(texts ...string) int {
	ports := 1
	for _, name := range placeholders(texts...) {
		if m := numberedPort.FindStringSubmatch(name); m != nil {
			ports = max(ports, int(m[1][0]-'0'))
		}
	}
	return ports
}
