package state

import (
	"math"
	"net/url"
	"strconv"
	"strings"
	"testing"
	"time"

	"example.com/tenure"
	"example.com/tenure/internal/fleet/keys"
	"example.com/tenure/internal/fleet/placement"
)

// The longest form of every key is valid, and the key quota and prune recognize it.
func TestKeyShapes(t *testing.T) {
	k, owner := Keys(strings.Repeat("f", 64)), strings.Repeat("r", 64)+"/0123456789abcdef"
	name, now := strings.Repeat("t", longestTenant), time.Now()
	attrs := url.Values{AttrProtocol: {Protocol}, AttrDemand: {strconv.Itoa(math.MaxInt)}, AttrPlaced: {"1"}, "hop": {strings.Repeat("h", 32)}}
	for _, key := range []string{
		k.Tenant(name), k.Member(owner, Member{Addr: name[1:], Version: "v", Leaving: true}, attrs), k.Planner(),
		k.Plan(owner, name, string(placement.Unreachable)), k.Move(name), k.Bar(owner, name), k.Unserved(name, now),
		k.Cordon("r"), k.Retired(name), k.DemandMark(), k.Full(owner), k.Counts(owner, 1, 1),
		k.Weight(name, math.MaxInt64), k.Mean(owner, 1), k.Unreachable(owner, owner), k.Opening(owner, 1), k.Trial(owner, name, 1000, now),
	} {
		if err := tenure.ValidateKey(key); err != nil || !keys.Split(key).OfFleet() {
			t.Errorf("%s: error %v, recognized: %t", key, err, keys.Split(key).OfFleet())
		}
	}
}
