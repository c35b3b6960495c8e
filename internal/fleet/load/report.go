package load

import (
	"encoding/binary"
	"encoding/json"
	"hash/crc32"
	"slices"
	"strings"
	"time"

	"example.com/tenure"
)

// A Report is the content of one key. Exactly one of Series, Busiest, Problem, Reply, Long and
// Delayed is set.
type Report struct {
	// Seq orders a replica's reports of load, of which two exist while one replaces the other.
	Seq     uint64   `json:"seq,omitempty"`
	Series  Series   `json:"series,omitempty"`
	Busiest []Tenant `json:"busiest,omitempty"`
	Problem *Problem `json:"problem,omitempty"`
	Reply   *Reply   `json:"reply,omitempty"`
	// Long has the [Digest] of tenants that have recently run a long request or job.
	Long []uint32 `json:"long,omitempty"`
	// Delayed is a move that has waited for a long time. It has no Kind, and raises no alert.
	Delayed *Problem `json:"delayed,omitempty"`
}

// Digest stands for a tenant's name where a rare collision does no harm.
func Digest(tenant string) uint32 { return crc32.ChecksumIEEE([]byte(tenant)) }

// LongRequestKeys returns the keys that list tenants with a long request. It omits all but 192 tenants.
func LongRequestKeys(prefix string, tenants []string) (keys []string) {
	const perKey, maxKeys = 24, 8
	digests := make([]uint32, len(tenants))
	for i, name := range tenants {
		digests[i] = Digest(name)
	}
	slices.Sort(digests) // the same tenants must give the same keys
	for part := range slices.Chunk(digests[:min(len(digests), perKey*maxKeys)], perKey) {
		keys = append(keys, Report{Long: part}.Key(prefix))
	}
	return keys
}

// A Reply is what one replica knows of a tenant that an operator has asked about.
type Reply struct {
	Order   string    `json:"id"`
	Phase   string    `json:"phase,omitempty"` // empty if the replica has no record of the tenant
	Waiting int       `json:"waiting,omitempty"`
	Running int       `json:"running,omitempty"`
	Oldest  []Running `json:"oldest,omitempty"`
	Error   *Problem  `json:"error,omitempty"`

	// A reply to a deletion has an Error unless it has succeeded, and may have one of these.
	Retry       string `json:"retry,omitempty"` // the owner that the operator should ask next
	Unsupported bool   `json:"unsupported,omitempty"`
}

// Running describes a request that has not returned.
type Running struct {
	Route  string `json:"r,omitempty"`
	Millis int64  `json:"ms"`
	Stream bool   `json:"stream,omitempty"`
}

// maxBusiest is how many tenants a report lists, if their names fit.
const maxBusiest = 8

// Key returns prefix followed by the report as JSON. It drops the least important parts
// until the key fits.
func (r Report) Key(prefix string) string {
	r.Busiest = r.Busiest[:min(len(r.Busiest), maxBusiest)]
	for {
		key := new(strings.Builder)
		key.WriteString(prefix)
		encoder := json.NewEncoder(key)
		encoder.SetEscapeHTML(false)
		_ = encoder.Encode(r) // no field can fail
		text := strings.TrimSuffix(key.String(), "\n")
		if excess := len(text) - tenure.MaxKeyBytes; excess <= 0 || !r.shorten(excess) {
			return text
		}
	}
}

// shorten removes some content, without modifying what r points to.
func (r *Report) shorten(excess int) bool {
	switch {
	case len(r.Series) > 1:
		r.Series = r.Series[1:]
	case len(r.Busiest) > 1:
		r.Busiest = r.Busiest[:len(r.Busiest)-1]
	case len(r.Busiest) == 1:
		t := r.Busiest[0]
		r.Busiest = nil
		if cut(&t.Name, excess, 16) {
			r.Busiest = []Tenant{t}
		}
	case r.Problem != nil:
		p := *r.Problem
		r.Problem = &p
		return cut(&p.Cause, excess, 40) || cut(&p.Tenant, excess, 16)
	case r.Delayed != nil:
		p := *r.Delayed
		r.Delayed = &p
		return cut(&p.Tenant, excess, 16)
	case r.Reply != nil:
		reply := *r.Reply
		r.Reply = &reply
		if reply.Error != nil {
			p := *reply.Error
			reply.Error = &p
			if cut(&p.Cause, excess, 120) {
				return true
			}
		}
		if len(reply.Oldest) == 0 {
			return reply.Error != nil && cut(&reply.Error.Cause, excess, 16)
		}
		reply.Oldest = reply.Oldest[:len(reply.Oldest)-1]
	default:
		return false
	}
	return true
}

// cut shortens text by up to excess bytes, and reports whether it was longer than least.
func cut(text *string, excess, least int) bool {
	before := len(*text)
	*text = elide(*text, max(before-excess, least))
	return before > least
}

// Parse decodes the end of a key. It ignores fields that it does not know.
func Parse(text string) (r Report, ok bool) {
	err := json.Unmarshal([]byte(text), &r)
	return r, err == nil
}

// A Series is consecutive samples, the oldest first.
type Series []Sample

// MarshalJSON encodes each sample as four varints, which is a third of its size as numbers.
func (s Series) MarshalJSON() ([]byte, error) {
	var packed []byte
	for _, sample := range s {
		packed = binary.AppendUvarint(binary.AppendUvarint(packed, sample.Requests), sample.Errors)
		for _, d := range []time.Duration{sample.Median, sample.P99} {
			if d == 0 {
				packed = append(packed, 0)
			} else {
				packed = append(packed, byte(bucketOf(d)))
			}
		}
	}
	return json.Marshal(packed)
}

// UnmarshalJSON decodes up to [Samples] samples, and stops at a malformed one.
func (s *Series) UnmarshalJSON(text []byte) error {
	var packed []byte
	err := json.Unmarshal(text, &packed)
	for *s = nil; len(*s) < Samples; {
		var fields [4]uint64
		for i := range fields {
			var n int
			if fields[i], n = binary.Uvarint(packed); n <= 0 {
				return err
			}
			packed = packed[n:]
		}
		*s = append(*s, Sample{fields[0], fields[1], durationOf(int(fields[2] % buckets)), durationOf(int(fields[3] % buckets))})
	}
	return err
}
