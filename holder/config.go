package holder

import (
	"cmp"
	"fmt"
	"math"
	"time"

	"github.com/hashicorp/go-hclog"

	"example.com/tenure"
	"example.com/tenure/internal/permit"
)

// DefaultTTL is the TTL of a holder whose [Config] names none.
const DefaultTTL = 10 * time.Second

// NoMargin, as the Margin of a [Config], is a margin of nothing: the gate
// closes at the instant at which the store would admit somebody else, if both
// clocks ran at exactly the same rate. Only a test has such clocks.
const NoMargin time.Duration = math.MinInt64

// A Config says how a holder holds. Store and Replica are required.
type Config struct {
	// Store replicates the tenures: an embedded node, or a client that
	// client.Dial returned. The holder never closes it, and has to be closed
	// before it.
	//
	// It may be a wrapper, as for metrics or tracing. If the requests reach the client
	// of a replica with automatic recovery, the gates need that replica's permits.
	Store tenure.Store

	// Replica names the service replica, in a way that means something to
	// whoever reads a listing. Two processes may use the same name: the owner
	// is this and a random incarnation, so a restarted process is another
	// owner. It is UTF-8 without control characters, 1 to MaxReplicaBytes
	// bytes.
	Replica string

	// TTL is asked for in every acquire and renewal: whole milliseconds from
	// tenure.MinTTL to the largest that the cluster allows. A longer one
	// survives longer outages of the lease cluster, and makes others wait longer
	// after a crash. It does not extend the time for which a replica with automatic
	// recovery works without its data store. 0 is DefaultTTL.
	TTL time.Duration

	// Margin is how long before the store would admit somebody else the holder
	// stops: from 0 to less than TTL. Over one TTL the holder's clock may run
	// slower than a node's by this much, and no more. 0 is a tenth of TTL;
	// NoMargin is none.
	Margin time.Duration

	// Clock is where all time comes from. It must not stand still while others
	// may be granted a key: see BootClock, which nil stands for. Tests in
	// virtual time use tenure.MonotonicClock.
	Clock tenure.Clock

	// Logger hears of lost, expired and resumed leases and of a store that
	// doesn't answer. It also gets the key and the reason of each long acquire.
	// If it is nil, nothing is logged.
	Logger hclog.Logger

	// DisableLifeline lets leases and locks expire when so many goroutines compute
	// that ordinary renewals are too slow. Set it if a starved process should
	// lose its keys to another one.
	//
	// By default the holder then renews over a connection of its own, the lifeline.
	// That needs a Unix system, and a Store that is a node or a client without a
	// custom Network. A type that wraps one of them has no lifeline. A node's
	// lifeline leads to the other nodes, which must be a healthy majority.
	DisableLifeline bool
}

// incarnationBytes is the length of the random part of an owner: 16 base32
// digits, 80 bits.
const incarnationBytes = permit.IncarnationBytes

// MaxReplicaBytes is the greatest length of a [Config]'s Replica: with a slash
// and the incarnation it makes an owner.
const MaxReplicaBytes = tenure.MaxOwnerBytes - 1 - incarnationBytes

// validate returns the configuration with its defaults filled in, or an
// [*tenure.InvalidError].
func (c Config) validate() (Config, error) {
	if c.Store == nil {
		return c, &tenure.InvalidError{Field: "store", Value: "nil", Bound: "a node or a client of one"}
	}
	if err := validateReplica(c.Replica); err != nil {
		return c, err
	}
	c.TTL = cmp.Or(c.TTL, DefaultTTL)
	if err := tenure.ValidateTTL(c.TTL, tenure.MaxTTL); err != nil {
		return c, err
	}
	switch c.Margin {
	case 0:
		c.Margin = c.TTL / 10
	case NoMargin:
		c.Margin = 0
	}
	if err := tenure.ValidateMargin(c.Margin, c.TTL); err != nil {
		return c, err
	}
	c.Clock = cmp.Or(c.Clock, BootClock())
	c.Logger = cmp.Or(c.Logger, hclog.NewNullLogger())
	return c, nil
}

func validateReplica(replica string) error {
	if len(replica) <= MaxReplicaBytes && tenure.ValidateOwner(replica) == nil {
		return nil
	}
	return &tenure.InvalidError{
		Field: "replica",
		Value: fmt.Sprintf("%.32q, of %d bytes", replica, len(replica)),
		Bound: fmt.Sprintf("1 to %d bytes of UTF-8 without control characters", MaxReplicaBytes),
	}
}

// BootClock returns the clock that a holder uses unless its [Config] names
// another.
//
// On Linux it is CLOCK_BOOTTIME, which goes on counting while the host is
// suspended, so that a holder wakes up fenced. A reading is one system call,
// but the gate needs only one per millisecond, and one after a suspend.
// On every other system it is [tenure.MonotonicClock]. On macOS that one
// stands still while the host is suspended; on the others it depends on the
// system and its version, so assume that it does. There a host that may be
// suspended relies on the durable layer alone.
//
// [tenure.MonotonicClock] can be configured on Linux as well. Its gate is
// about twice as fast, and does not detect a suspend.
//
// The timers of all of these run on Go's monotonic clock: after a suspension
// they are late. The gate doesn't depend on them.
//
// A virtual machine that its host pauses, migrates or restores may see none of
// its clocks move. No clock helps there; the durable layer's seal does.
func BootClock() tenure.Clock { return newBootClock() }
