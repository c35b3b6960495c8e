// Package invalid builds the errors that more than one layer returns for a request.
package invalid

import (
	"fmt"
	"time"

	"example.com/tenure"
)

// NotFinalized returns the refusal of a request that needs a newer format version
// than the cluster has. It matches [tenure.ErrNotFinalized].
func NotFinalized(key string, has, needs uint8) error {
	return &tenure.InvalidError{Key: key, Field: "format_version", Value: fmt.Sprint(has),
		Bound: fmt.Sprintf("%d for this request: upgrade every node, then run `tenure finalize`", needs)}
}

// ForgetUnrecorded returns the refusal to forget an unrecorded tenure.
func ForgetUnrecorded(key string) error {
	return &tenure.InvalidError{Key: key, Field: "forget", Value: "of an unrecorded tenure",
		Bound: "of an ordinary tenure: delete this key's data in the data store instead"}
}

// ExplainTTL returns the refusal of a request with that TTL. If only the cluster's setting rules
// the TTL out, it first adds how to change that setting.
func ExplainTTL(err error, ttl time.Duration) error {
	refusal, ok := err.(*tenure.InvalidError)
	if ok && refusal.Field == "ttl" && tenure.ValidateTTL(ttl, tenure.MaxTTL) == nil {
		refusal.Bound += fmt.Sprintf(", which is the cluster's largest TTL: lower the TTL, or run 'tenure cluster --largest-ttl %v'", ttl)
	}
	return err
}
