package launch

import (
	"cmp"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/history"
	"example.com/tenure/internal/input"
	"example.com/tenure/node"
)

// A Flag is one setting of a node on a command line.
type Flag struct {
	Name  string
	Value string // the placeholder in the help, or "" for a switch
	Usage string
	Set   func(text string) error // its error is a *tenure.InvalidError
}

// Flags returns the flags that every program with a node has. They set the fields of cfg.
func Flags(cfg *node.Config) []Flag {
	return []Flag{
		{"abandoned-restore", "CLUSTER", "start although this restored cluster superseded the node; its nodes and holders must have stopped permanently",
			func(text string) error {
				cfg.AbandonedRestore = strings.TrimSpace(text)
				return nil
			}},
		duration("largest-ttl", fmt.Sprintf("largest TTL of a new cluster; raise it later with 'tenure cluster'; 30s with voter seats (default %v)", tenure.DefaultLargestTTL),
			&cfg.LargestTTL, func(ttl time.Duration) error { return tenure.ValidateTTL(ttl, tenure.MaxTTL) }),
		duration("election-timeout", fmt.Sprintf("time without a leader before an election starts, identical on every node (default %v)", node.DefaultElectionTimeout),
			&cfg.ElectionTimeout, checkElectionTimeout),
		count("history-mib", fmt.Sprintf("disk space for key history in MiB; 0 disables it (default %d)", history.DefaultBytes>>20),
			0, 1<<14, func(mib int) { cfg.HistoryBytes = cmp.Or(int64(mib)<<20, -1) }),
		{"http-host", "NAME,...", "additional Host headers to accept from a reverse proxy on this machine; repeatable", (*input.List)(&cfg.HTTPHosts).Set},
		{"proxied", "", "nodes are behind proxies: do not treat a refused connection as a dead leader",
			func(text string) (err error) {
				cfg.Proxied, err = strconv.ParseBool(strings.TrimSpace(text))
				if err != nil {
					return invalid("proxied", strconv.Quote(text), "true or false")
				}
				return nil
			}},
		duration("disk-timeout", "stop the node if a disk operation takes longer; 0 is no limit (default 0s)", &cfg.DiskTimeout, checkDiskTimeout),
		count("max-keys", "key quota; -1 disables it (default derived from the memory limit)", -1, math.MaxInt32, func(keys int) { cfg.MaxKeys = keys }),
	}
}

func checkElectionTimeout(d time.Duration) error {
	if d < node.MinElectionTimeout || d > node.MaxElectionTimeout {
		return invalid("election-timeout", d.String(), fmt.Sprintf("from %v to %v", node.MinElectionTimeout, node.MaxElectionTimeout))
	}
	return nil
}

func checkDiskTimeout(d time.Duration) error {
	if d != 0 && d < node.MinDiskTimeout {
		return invalid("disk-timeout", d.String(), fmt.Sprintf("0, or at least %v", node.MinDiskTimeout))
	}
	return nil
}

func duration(name, usage string, value *time.Duration, check func(time.Duration) error) Flag {
	return Flag{name, "D", usage, func(text string) error {
		if err := (*input.Duration)(value).Set(text); err != nil {
			return invalid(name, strconv.Quote(text), "a duration such as 500ms, 10s or 1m30s")
		}
		return check(*value)
	}}
}

func count(name, usage string, least, most int, set func(int)) Flag {
	return Flag{name, "N", usage, func(text string) error {
		n, err := strconv.Atoi(strings.TrimSpace(text))
		if err != nil || n < least || n > most {
			return invalid(name, strconv.Quote(text), fmt.Sprintf("a whole number from %d to %d", least, most))
		}
		set(n)
		return nil
	}}
}

func invalid(field, value, bound string) error {
	return &tenure.InvalidError{Field: field, Value: value, Bound: bound}
}
