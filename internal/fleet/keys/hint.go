package keys

import (
	"strconv"
	"strings"
)

// FailingHint is added to the number N in the key FLEET/alarm/TIME/EPOCH-N/TENANT while a
// job of the tenant fails. Releases that do not know this see an ordinary hint, and remove it.
const FailingHint = 1_000_000_000_000

// FailingTenant returns the tenant of an alarm hint whose number includes [FailingHint].
func (k Key) FailingTenant() (tenant string, ok bool) {
	_, rest, _ := strings.Cut(k.Rest, "/")
	writer, tenant, _ := strings.Cut(rest, "/")
	_, number, _ := strings.Cut(writer, "-")
	n, err := strconv.ParseUint(number, 10, 64)
	return tenant, k.Kind == Alarm && err == nil && n >= FailingHint
}
