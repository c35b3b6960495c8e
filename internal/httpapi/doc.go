// Package httpapi is the HTTP API of a node, for people, the command line and
// other languages: its JSON objects, the server over any [Backend], and the
// client of the command line.
// docs/reference/http-api.md lists what it can do.
//
// # Requests
//
// A request is read strictly, because a value that is passed over would make it
// another than the caller means. The body is one JSON object in UTF-8 of at most
// 8 MiB and [MaxItems] items. An unknown field, a fraction or anything after the
// object is refused. An unknown query parameter is refused as well. A key or
// id in a path is percent-encoded and then taken byte for byte: paths are not
// cleaned, so that the keys "a//b" and ".." have an address.
//
// A refusal of the whole request names the field, the value and the bound, and
// nothing was changed. Where a request has many items each has its own result:
// one that is malformed, held or lost never spoils its neighbours.
//
// A request is given up, and what was not proposed yet is withdrawn, when its
// connection ends, [Allowance] after the longest wait that it asks for, or when
// the time in its [TimeoutHeader] is over, whichever comes first. Only in the
// first case does the caller learn nothing of the outcome.
//
// # Browsers
//
// The API is for programs, and on loopback it is reachable from any page that
// a browser on the machine shows. Such a page can't use it: a request with an
// Origin header is refused, which a browser adds to everything that could
// change something and to everything whose answer a page of another site could
// read. A page that resolves its own name to a loopback address (DNS rebinding)
// is of the same site, so over a loopback connection the Host header must be an
// IP address, a name without a dot, or one of [Config].Hosts.
package httpapi
