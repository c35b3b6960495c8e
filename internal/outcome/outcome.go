// Package outcome says what a caller knows of a command after one attempt or
// several.
package outcome

import (
	"errors"
	"fmt"

	"example.com/tenure"
)

// An Outcome is what the answer to one attempt says of it.
type Outcome int

const (
	Applied    Outcome = iota
	Refused            // by the log or at the boundary: definite
	NotApplied         // definite, and another attempt may be
	Unknown            // it may have been applied
)

// Of returns the outcome that a result's error tells. One of another kind than
// the vocabulary's tells nothing.
func Of(err error) Outcome {
	if err == nil { // before the allocation that errors.As causes
		return Applied
	}
	var unavailable *tenure.UnavailableError
	switch {
	case errors.As(err, &unavailable) && !unavailable.MaybeApplied:
		return NotApplied
	case unavailable == nil && (errors.Is(err, tenure.ErrHeld) || errors.Is(err, tenure.ErrLost) || errors.Is(err, tenure.ErrInvalid)):
		return Refused
	}
	return Unknown
}

// Reason returns err's text as a part of a message that names the key itself.
func Reason(err error) string {
	var u *tenure.UnavailableError
	switch {
	case !errors.As(err, &u):
		return err.Error()
	case u.Err == nil:
		return u.Reason
	}
	return u.Reason + ": " + Reason(u.Err)
}

// AfterUnknown returns what to tell of a refusal that came after an attempt of
// unknown outcome. That attempt may have been applied before, or may still be
// under way to a node, so few refusals are definite then. One that is not must
// not be told as what it is, not even as a cause. command is the kind of command, as
// "acquire", and epoch that of the tenure, 0 for an acquire.
func AfterUnknown(command, key string, epoch uint64, refusal error) error {
	hint := ""
	var lost *tenure.LostError
	switch isLost := errors.As(refusal, &lost); {
	case isLost && command != "forget":
		// The tenure, or that of the request id, is over for good.
		return refusal
	case isLost && lost.Record.Key == key && lost.Record.ForgottenAtEpoch < epoch:
		// The key's forgotten epoch never goes down, and a record that was
		// dropped leaves it at the floor, which is as high: no attempt was
		// applied while the tenure stood, and it will not stand again.
		return refusal
	case isLost && lost.Record.Key == key:
		hint = fmt.Sprintf("; the key's record says that it is forgotten up to epoch %d", lost.Record.ForgottenAtEpoch)
	}
	return &tenure.UnavailableError{Key: key, MaybeApplied: true,
		Reason: fmt.Sprintf("an earlier attempt to %s it has no known outcome; the last one: %v%s", command, refusal, hint)}
}
