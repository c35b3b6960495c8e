package httpproxy

import (
	"net/http"
	"strings"
)

// unrouted reports whether a response comes from an owner that lacks the request's route,
// as during a rollout. Relaying it would make a temporary condition look final.
//
// Other responses that bypass Handle come from the owner's middleware, such as a rate limiter or an
// idempotency cache, and are relayed. The response of a catch-all route looks the same, so only errors are
// relayed if the owner may run another version.
func (a *attempt) unrouted(response *http.Response, got receipt) bool {
	if a.peer.advert == "" || a.proxy.Gateway && !isExact(a.r.Pattern) {
		return false
	}
	bypassed := got.proof == "" || got.outside
	switch response.StatusCode {
	case http.StatusNotFound, http.StatusMethodNotAllowed:
		// Release 0.2.0 does not mark a response that has bypassed Handle. If a response with a length had
		// come from Handle, however, its receipt would say "buffered", "streamed" or "length".
		return bypassed || !got.buffered && !got.streamed && !got.length && response.ContentLength > 0
	case http.StatusNotImplemented:
		return bypassed
	}
	return bypassed && response.StatusCode < http.StatusBadRequest && a.otherVersion
}

// mayLackRoute reports whether a replica runs another version of this program. For a write, another
// build is enough, because a program need not set its version, and a false success loses data.
func (x *Exchange) mayLackRoute(to Target) bool {
	return !x.proxy.Gateway && (to.Version != x.proxy.Version || !isSafe(x.r.Method) && x.proxy.Build.mayDiffer(to.Build))
}

// isSafe reports whether HTTP defines a method as read-only.
func isSafe(method string) bool {
	return method == http.MethodGet || method == http.MethodHead || method == http.MethodOptions || method == http.MethodTrace
}

// isExact reports whether a gateway's pattern names one route. For any other pattern, the owner decides which
// routes exist.
func isExact(pattern string) bool {
	return strings.Contains(pattern, " ") && !strings.HasSuffix(pattern, "/") && !strings.HasSuffix(pattern, "...}")
}
