package fsm

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"example.com/tenure"
)

// A Record is the vocabulary's.
type Record = tenure.Record

// A Kind says what a [Command] does.
type Kind uint8

// The log commands. Cluster is the administrative one.
const (
	Acquire Kind = iota + 1
	Renew
	Release
	Forget
	Cluster
)

// A Command is one item of a log entry. Which fields count depends on Kind.
type Command struct {
	Kind      Kind
	Key       string
	Owner     string
	RequestID string        // Acquire; Release by request id if Epoch is 0
	Epoch     uint64        // Renew, Forget; Release by epoch
	TTL       time.Duration // Acquire, Renew; whole milliseconds
	// Successor, unless empty, makes a Release by epoch a hand-over: the key is
	// granted at once to that owner, as by an acquire with RequestID and TTL.
	Successor string
	Evidence  Evidence // Acquire; zero for none. A Release with a grant index in it ends a one-off tenure that nobody renews, and names no owner.
	OneOff    bool     // Acquire: as in [tenure.Ask]

	Unrecorded bool // Acquire: as in [tenure.Ask]; version 2
	Discard    bool // Acquire: as in [tenure.Ask]; version 2
	// Prune makes a Release drop the record that Evidence names; the grant index of
	// a free record is 0. The result is Released if a tenure ended, else Changed.
	// Version 2.
	Prune  bool
	NoData bool // with Prune: as in [tenure.PruneRequest]

	// Number, unless zero, stands for Key, Owner and Epoch in Renew, Release
	// and Forget, and they are then not encoded. It does not count where there
	// is a Successor.
	Number Number

	Settings Settings // Cluster
}

// Version returns the oldest format version that can encode the command.
func (c *Command) Version() uint8 {
	if c.Kind == Acquire && (c.Unrecorded || c.Discard) || c.Kind == Release && c.Prune || c.Kind == Cluster && c.Settings.StopFloor {
		return version2
	}
	return FirstVersion
}

// Evidence names what the proposing leader saw expire. An acquire that carries
// it takes the key over only if exactly that still stands.
type Evidence struct {
	Epoch      uint64 // of the expired tenure; 0 if the evidence names the restore marker
	GrantIndex uint64 // of the expired tenure's newest grant
	Marker     uint64 // the restore marker's number; 0 if it names no marker
}

// A Number is the dense, cluster-wide name of a tenure inside the log. It is
// given at the tenure's acquire, once and never again: a command with the
// number of an ended tenure is lost. The zero Number names nothing.
type Number struct {
	Slot   uint32 // where the record is; slots are used again
	Serial uint64 // counts the tenures of the cluster from 1; never used again
}

// Settings are what a Cluster command changes. A zero field changes nothing.
type Settings struct {
	ClusterID   string        // set once, by the cluster's first entry
	LargestTTL  time.Duration // set together with ClusterID, and raised later
	EpochBase   uint64        // below all epochs; set together with ClusterID, 0 to [tenure.MaxEpoch] less 1
	ClearMarker uint64        // clears the restore marker of this number, if it still stands
	Version     uint8         // that entries and snapshots are written in from now on; it never goes down
	ResumeFloor bool          // lets records be dropped and the forgotten floor rise
	StopFloor   bool          // the opposite; version 2
}

// A Code is the outcome of a [Command].
type Code uint8

// The outcomes. They begin with what each [Kind] is for, in the same order.
const (
	Granted   Code = iota + 1 // Acquire, and a Release with a Successor: a new tenure
	Renewed                   // Renew, and a repeated Acquire: the tenure stands, its grant index is this entry
	Released                  // Release
	Forgotten                 // Forget
	Changed                   // Cluster
	Held                      // Acquire: refused
	Lost                      // refused, the tenure is over
	Invalid                   // refused, a value is malformed or out of bounds
)

// String returns the kind in lower case.
func (k Kind) String() string {
	names := [...]string{"none", "acquire", "renew", "release", "forget", "cluster"}
	if int(k) < len(names) {
		return names[k]
	}
	return "unknown"
}

// Done returns the outcome of a command that did what its kind is for.
func (k Kind) Done() Code { return Code(k) }

var _ = [1]struct{}{}[Changed-Code(Cluster)] // else the orders differ

// String returns the outcome in lower case.
func (c Code) String() string {
	names := [...]string{"none", "granted", "renewed", "released", "forgotten", "changed", "held", "lost", "invalid"}
	if int(c) < len(names) {
		return names[c]
	}
	return "unknown"
}

// A Result is the outcome of one [Command]. It is plain values: what it names
// does not change with the state.
type Result struct {
	Kind   Kind // of the command
	Code   Code
	Number Number // of the tenure granted, renewed, released or forgotten
	// Record is what stands after the command. For a refusal it is what stands
	// instead; its key is empty for a number that names nothing any more, and
	// its owner for the unknown tenure of a restore marker. For Released it is
	// what the tenure left, also if that was dropped at once. A Renewed result
	// carries only Epoch, Held and ForgottenAtEpoch: whoever sent the renewal
	// knows key and owner, and a batch of ten thousand renewals should not
	// build ten thousand strings.
	Record Record
	TTL    time.Duration // of the tenure that stands, 0 if none does
	// GrantIndex of the tenure that stands, 0 if none does.
	GrantIndex uint64
	// Repeated says of a Forgotten command that it changed nothing: the
	// forgotten epoch was this one already.
	Repeated bool
	// Expired says of a Released tenure that the leader ended it after its TTL.
	Expired bool
	// Previous is the tenure that a Granted command ended, with evidence or as
	// its release, for watchers; zero if the key was free.
	Previous Previous
	Reason   string // Invalid: field, value and bound; a constant or built on this rare path only
}

// Previous names the tenure that a takeover or a hand-over ended.
type Previous struct {
	Owner string
	Epoch uint64
}

// invalidAcquire says what is wrong with the values of an acquire, "" if
// nothing is.
func (s *State) invalidAcquire(c *item) string {
	err := validateTexts(c.texts)
	if err == nil && !s.validTTL(c.ttl) {
		return s.invalidTTL(c.ttl)
	}
	return reason(err)
}

// invalidTenure says what is wrong with how a command names a tenure, "" if
// nothing is. A command that names a tenure which stands was compared with
// values that are valid, so only one that doesn't is asked.
func invalidTenure(c *item) string {
	err := cmp.Or(validateKey(c.key), validateOwner(c.owner))
	switch {
	case err != nil:
	case len(c.id) > 0:
		err = validateRequestID(c.id)
	default:
		err = tenure.ValidateEpoch(c.epoch)
	}
	return reason(err)
}

func reason(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

// validTTL reports whether the cluster allows the TTL.
func (s *State) validTTL(ttl time.Duration) bool {
	return ttl >= tenure.MinTTL && ttl <= s.largest && ttl%time.Millisecond == 0
}

// invalidTTL says what is wrong with a TTL that is not valid.
func (s *State) invalidTTL(ttl time.Duration) string {
	return reason(tenure.ValidateTTL(ttl, s.largest))
}

func validateTexts(t texts) error {
	return cmp.Or(validateKey(t.key), validateOwner(t.owner), validateRequestID(t.id))
}

func validateKey(key []byte) error { return validate(key, tenure.MaxKeyBytes, tenure.ValidateKey) }

func validateOwner(owner []byte) error {
	return validate(owner, tenure.MaxOwnerBytes, tenure.ValidateOwner)
}

func validateRequestID(id []byte) error {
	return validate(id, tenure.MaxRequestIDBytes, tenure.ValidateRequestID)
}

// validate is a quick yes for 1 to most bytes of printable ASCII, which most names
// are. The vocabulary's own check has the last word on all other text.
func validate(text []byte, most int, check func(string) error) error {
	unusual := func(b byte) bool { return b < ' ' || b > '~' }
	if len(text) == 0 || len(text) > most || slices.ContainsFunc(text, unusual) {
		return check(string(text))
	}
	return nil
}

// The requests of the vocabulary as commands, and what can be wrong with them
// before they are in the log.

// Acquires returns the commands of a request, and how long each may wait in the queue;
// nil if none does.
func Acquires(req tenure.AcquireRequest) (commands []Command, waits []time.Duration) {
	commands = make([]Command, len(req.Asks))
	for i, a := range req.Asks {
		commands[i] = Command{Kind: Acquire, Key: a.Key, Owner: req.Owner, RequestID: a.RequestID, TTL: a.TTL, OneOff: a.OneOff, Unrecorded: a.Unrecorded, Discard: a.Discard}
		if a.Wait != 0 && waits == nil {
			waits = make([]time.Duration, len(req.Asks))
		}
		if a.Wait != 0 {
			waits[i] = a.Wait
		}
	}
	return commands, waits
}

// Renewals returns the commands of a request.
func Renewals(req tenure.RenewRequest) []Command {
	commands := make([]Command, len(req.Renewals))
	for i, r := range req.Renewals {
		commands[i] = Command{Kind: Renew, Key: r.Key, Owner: req.Owner, Epoch: r.Epoch, TTL: r.TTL}
	}
	return commands
}

// Forgets returns the commands of a request.
func Forgets(req tenure.ForgetRequest) []Command {
	commands := make([]Command, len(req.Tenures))
	for i, t := range req.Tenures {
		commands[i] = Command{Kind: Forget, Key: t.Key, Owner: req.Owner, Epoch: t.Epoch}
	}
	return commands
}

// Releases returns the commands of a request and, for each ending, the place of
// its release. Where it also forgets, that command goes right before it.
func Releases(req tenure.ReleaseRequest) (commands []Command, at []int) {
	for _, e := range req.Endings {
		if req.Forget && e.Epoch != 0 {
			commands = append(commands, Command{Kind: Forget, Key: e.Key, Owner: req.Owner, Epoch: e.Epoch})
		}
		at = append(at, len(commands))
		c := Command{Kind: Release, Key: e.Key, Owner: req.Owner, Epoch: e.Epoch, RequestID: e.RequestID}
		if next := e.Successor; next != (tenure.Successor{}) {
			c.Successor, c.RequestID, c.TTL = next.Owner, next.RequestID, next.TTL
		}
		commands = append(commands, c)
	}
	return commands, at
}

// Together reports whether two commands in a row are one release that also
// forgets: no request and no entry may have the one without the other, or a
// failure in between would leave a tenure that is forgotten and stands.
func Together(c, next *Command) bool {
	return c.Kind == Forget && next.Kind == Release && c.Key == next.Key && c.Epoch == next.Epoch
}

// Check reports, as a [*tenure.InvalidError], what is wrong with a command of a
// request and its wait. largest is the largest TTL of the cluster as far as the
// caller knows it; the state has the last word.
func Check(c *Command, wait, largest time.Duration) error {
	err := tenure.ValidateKey(c.Key)
	if err != nil {
		return err
	}
	if err = tenure.ValidateOwner(c.Owner); err == nil {
		err = checkKind(c, wait, largest)
	}
	if invalid, ok := err.(*tenure.InvalidError); ok {
		invalid.Key = c.Key
	}
	return err
}

func checkKind(c *Command, wait, largest time.Duration) error {
	handOver := c.Kind == Release && (c.Successor != "" || c.TTL != 0)
	byRequest := c.Kind == Release && !handOver && c.RequestID != ""
	switch {
	case byRequest && c.Epoch != 0:
		return &tenure.InvalidError{Field: "request_id", Value: fmt.Sprintf("%.64q", c.RequestID), Bound: "empty when an epoch is given"}
	case byRequest:
		return tenure.ValidateRequestID(c.RequestID)
	case handOver:
		return cmp.Or(tenure.ValidateOwner(c.Successor), tenure.ValidateRequestID(c.RequestID), tenure.ValidateTTL(c.TTL, largest), tenure.ValidateEpoch(c.Epoch))
	case c.Kind == Acquire:
		return cmp.Or(tenure.ValidateRequestID(c.RequestID), tenure.ValidateTTL(c.TTL, largest), tenure.ValidateWait(wait))
	case c.Kind == Renew:
		return cmp.Or(tenure.ValidateTTL(c.TTL, largest), tenure.ValidateEpoch(c.Epoch))
	}
	return tenure.ValidateEpoch(c.Epoch)
}
