// Package invalid builds the errors that more than one layer returns for a request.
package invalid

import (
	"fmt"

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
