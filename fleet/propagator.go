package fleet

import (
	"context"
	"net/http"
)

// A Propagator carries values of a context, such as a trace, to another replica. Either
// function may be nil. For OpenTelemetry, pass the header as a propagation.HeaderCarrier to
// the methods of the same names.
type Propagator struct {
	// Inject adds headers to a request that [Fleet.Handle] forwards, and to a typed call.
	// On the owner, the service's middleware reads those of a forwarded request.
	Inject func(ctx context.Context, header http.Header)
	// Extract returns the context of a typed call from another replica. It must derive it from ctx.
	Extract func(ctx context.Context, header http.Header) context.Context
}
