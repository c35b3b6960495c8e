package clientgo

import (
	"fmt"
	"time"

	"example.com/tenure"
)

// ValidateTiming returns a [*tenure.InvalidError] if an elector with these durations
// could keep leading after its lease has expired. Call it before starting the
// elector: client-go truncates leaseDuration to whole seconds and does not pass the
// other two durations to the lock.
func ValidateTiming(leaseDuration, renewDeadline, retryPeriod time.Duration) error {
	if leaseDuration < time.Second || leaseDuration%time.Second != 0 {
		return &tenure.InvalidError{Field: "LeaseDuration", Value: leaseDuration.String(), Bound: "a whole number of seconds, at least 1s"}
	}
	if limit := leaseDuration / 10 * 9; renewDeadline <= 0 || retryPeriod <= 0 || renewDeadline >= limit-retryPeriod {
		return &tenure.InvalidError{
			Field: "RenewDeadline + RetryPeriod",
			Value: fmt.Sprintf("%v + %v", renewDeadline, retryPeriod),
			Bound: fmt.Sprintf("positive and together less than %v (90%% of LeaseDuration)", limit),
		}
	}
	return nil
}
