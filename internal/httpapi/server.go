package httpapi

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"example.com/tenure"
	"example.com/tenure/auth"
	"example.com/tenure/internal/access"
	"example.com/tenure/internal/budget"
	"example.com/tenure/internal/history"
	"example.com/tenure/internal/wire"
)

// MaxBody is how many bytes the body of a request may have.
const MaxBody = 8 << 20

// Config is what a server needs.
type Config struct {
	Backend Backend
	Prune   PruneFunc
	// Hosts are names with a dot, besides IP addresses and names under
	// localhost, by which the node may be called over a loopback connection.
	Hosts []string
	// Hello says to which cluster the node belongs. Nil is none.
	Hello func() wire.Hello
	// MaxLong is how many requests that may take long there can be at a time:
	// watches, queued acquires and backups. Fewer than there are connections, or
	// nobody else is served meanwhile; 0 is 64.
	MaxLong int
	// Caller returns the identity and rights of a request. It is called before the
	// body is read, and periodically during a long request. Nil allows everything.
	Caller func(*http.Request) auth.Caller

	// The remaining fields are optional.
	Audit       *access.Audit
	History     *history.Log
	RestoreWait func() time.Duration // until a restored cluster grants keys
	Starvation  func() Starvation
	Debug       http.Handler // serves /debug/ to admins
	Keeper      Keeper
	LogEnd      func() LogEnd // required with a Keeper
	// InCluster returns an error while the node has no contact with its cluster. The default is
	// Backend.Ready, which with a Keeper also fails for other reasons.
	InCluster func() error
}

// What a request costs of the node's memory. Each may always cost as much as
// memoryShare; what takes more has memoryPool together.
const (
	memoryShare = 64 << 10
	memoryPool  = 32 << 20

	itemMemory  = 1 << 10  // of an item of a request, with its result, or a record in an answer
	watchMemory = 48 << 10 // of a watch whose client is slow
)

// NewHandler returns the API of a backend. Bounds on the header, and on the
// time that a client takes to send it, are up to the HTTP server that it is
// given to. A watch lasts until its client goes away or the backend ends it, so
// that server sets no WriteTimeout.
func NewHandler(cfg Config) http.Handler {
	cfg.MaxLong = cmp.Or(cfg.MaxLong, 64)
	if cfg.Caller == nil {
		cfg.Caller = func(*http.Request) auth.Caller { return auth.Caller{Role: auth.Node} }
	}
	if cfg.RestoreWait == nil {
		cfg.RestoreWait = func() time.Duration { return 0 }
	}
	if cfg.Starvation == nil {
		cfg.Starvation = func() Starvation { return Starvation{} }
	}
	if cfg.Hello == nil {
		cfg.Hello = func() wire.Hello { return wire.Hello{} }
	}
	if cfg.InCluster == nil {
		cfg.InCluster = func() error { return cfg.Backend.Ready() }
	}
	s := &server{
		backend: cfg.Backend, hello: cfg.Hello, caller: cfg.Caller, hosts: cfg.Hosts,
		long: make(chan struct{}, cfg.MaxLong), memory: budget.New(memoryShare, memoryPool),
		audit: cfg.Audit, history: cfg.History, restoreWait: cfg.RestoreWait, starvation: cfg.Starvation,
		keeper: cfg.Keeper, logEnd: cfg.LogEnd, inCluster: cfg.InCluster,
	}
	if s.keeper != nil {
		s.keeper.Attach(s.fullStatus)
	}
	s.routes = append(s.commands(), []route{
		{http.MethodGet, "/v1/leases", auth.Read, s.list},
		{http.MethodGet, "/v1/leases/", auth.Read, telling(s.get)},
		{http.MethodGet, "/v1/lease", auth.Read, s.getByQuery},
		{http.MethodGet, "/v1/watch", auth.Read, nil},
		{http.MethodGet, "/v1/history", auth.Read, s.keyHistory},
		{http.MethodGet, "/v1/status", auth.Read, telling(s.status)},
		{http.MethodGet, "/v1/members", auth.Read, telling(s.members)},
		{http.MethodPost, "/v1/members", auth.Admin, taking(s.join)},
		{http.MethodDelete, "/v1/members/", auth.Admin, telling(s.remove)},
		{http.MethodPost, "/v1/transfer", auth.Admin, taking(s.transfer)},
		{http.MethodPost, "/v1/cluster", auth.Admin, taking(s.configure)},
		{http.MethodPost, "/v1/init", auth.Admin, taking(s.initCluster)},
		{http.MethodPost, "/v1/recover", auth.Admin, taking(s.recoverCluster)},
		{http.MethodPost, "/v1/prune", auth.Admin, taking(cfg.Prune.serve)},
		{http.MethodGet, "/v1/backup", auth.Admin, s.backup},
		{http.MethodGet, "/metrics", auth.Read, s.metrics},
		{http.MethodGet, "/", auth.Read, s.page},
		{http.MethodGet, "/healthz", auth.None, s.health},
		{http.MethodGet, "/readyz", auth.None, s.ready},
	}...)
	if cfg.Debug != nil {
		s.routes = append(s.routes, route{http.MethodGet, "/debug/", auth.Admin, s.debug(cfg.Debug)})
	}
	return s
}

type server struct {
	backend Backend
	hello   func() wire.Hello
	caller  func(*http.Request) auth.Caller
	hosts   []string
	routes  []route
	long    chan struct{} // has a token for each request that may take long
	memory  *budget.Budget

	audit       *access.Audit
	history     *history.Log
	restoreWait func() time.Duration
	starvation  func() Starvation
	fleets      surveyor
	keeper      Keeper
	logEnd      func() LogEnd
	inCluster   func() error
}

// A request is one that found its route.
type request struct {
	*http.Request
	writer  http.ResponseWriter
	name    string        // what follows a route's path, decoded
	timeout time.Duration // in which the caller wants an answer
	memory  *budget.Account
	guard   *access.Guard
	keys    guardedKeys // the only way for an endpoint below the admin role to reach keys
	body    []byte      // its start, for the audit log
}

// spend refuses a request for which the node has not so much memory.
func (r *request) spend(bytes int) error {
	if err := r.memory.Take(bytes); err != nil {
		return &tenure.UnavailableError{Reason: err.Error()}
	}
	return nil
}

// enterLong refuses a request that may take long if there are too many. The
// caller calls leave when it is done.
func (s *server) enterLong() (leave func(), err error) {
	select {
	case s.long <- struct{}{}:
		return func() { <-s.long }, nil
	default:
		return nil, &tenure.UnavailableError{Reason: fmt.Sprintf("%d watches, queued acquires and backups are in progress over HTTP, which is the limit: retry later or on another node", cap(s.long))}
	}
}

// An endpoint answers a request with what becomes the JSON of its answer, or
// with the error that becomes a refusal.
type endpoint func(r *request) (any, error)

// taking returns the endpoint of what takes a body, and waits in no line.
func taking[T any](answer func(ctx context.Context, r *request, body *T) (any, error)) endpoint {
	return func(r *request) (any, error) {
		var body T
		if err := read(r, &body); err != nil {
			return nil, err
		}
		ctx, cancel := bounded(r, 0)
		defer cancel()
		return answer(ctx, r, &body)
	}
}

// telling returns the endpoint of what takes neither a body nor a query.
func telling(answer func(ctx context.Context, r *request) (any, error)) endpoint {
	return func(r *request) (any, error) {
		if _, err := query(r); err != nil {
			return nil, err
		}
		ctx, cancel := bounded(r, 0)
		defer cancel()
		return answer(ctx, r)
	}
}

// ServeHTTP implements [http.Handler].
func (s *server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	if r.ContentLength != 0 {
		// An answer waits until the body is there, also one that refuses it unread. So
		// without a deadline whoever sends none keeps the connection's place for ever.
		awaitBody(w, bodyTime)
	}
	answer, err := s.answer(w, r)
	switch {
	case err != nil:
		if r.ContentLength != 0 {
			awaitBody(w, refusedBodyTime)
		}
		refuse(w, err)
	case answer != nil:
		write(w, http.StatusOK, answer)
	}
}

// awaitBody bounds how long the client may take to send the rest of the body. The
// server sets another deadline for its next request.
func awaitBody(w http.ResponseWriter, d time.Duration) {
	_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(d)) // every connection of a port can do it
}

// answer returns the answer, or nil if it has been written.
func (s *server) answer(w http.ResponseWriter, r *http.Request) (any, error) {
	if err := s.admit(r); err != nil {
		return nil, err
	}
	route, name, err := s.find(r)
	if err != nil {
		return nil, err
	}
	guard := &access.Guard{Caller: s.caller(r), Remote: r.RemoteAddr, Audit: s.audit}
	ctx, done, err := s.authorize(w, r, route, guard)
	if err != nil {
		return nil, err
	}
	defer done()
	if r.ContentLength != 0 && route.method != http.MethodPost {
		if err := discardBody(w, r); err != nil {
			return nil, err
		}
	}
	if err := s.refer(w, route); err != nil {
		return nil, err
	}
	if err := s.sameCluster(w, r); err != nil {
		return nil, err
	}
	r = r.WithContext(ctx)
	timeout, err := timeoutOf(r)
	if err != nil {
		return nil, err
	}
	req := &request{Request: r, writer: w, name: name, timeout: timeout, memory: s.memory.Open(), guard: guard, keys: guardedKeys{s.backend, guard}}
	defer req.memory.Close()
	if route.endpoint == nil {
		return nil, s.watch(req)
	}
	if route.role >= auth.Admin {
		return audited(req, route)
	}
	return route.endpoint(req)
}

// ClusterHeader is the header of an answer that names the cluster of the node, and
// after it, with a space between, those whose backups it was restored from, the newest
// first. In a request it names the cluster that is meant.
const ClusterHeader = "Tenure-Cluster"

// sameCluster says in the answer whose it is, and refuses a request that is meant
// for another cluster.
func (s *server) sameCluster(w http.ResponseWriter, r *http.Request) error {
	self := s.hello()
	if self.ClusterID != "" {
		w.Header().Set(ClusterHeader, strings.Join(append([]string{self.ClusterID}, self.Predecessors...), " "))
	}
	meant := r.Header.Get(ClusterHeader)
	if self.ClusterID == "" && meant != "" { // it might grant what was asked once it has one
		return &tenure.UnavailableError{Reason: "this node does not take part in a cluster yet"}
	}
	if message := wire.Apart(self, wire.Hello{ClusterID: meant}); message != "" {
		return &tenure.UnavailableError{Reason: message}
	}
	return nil
}

// reading makes the error of a call that changes nothing definite.
func reading(err error) error {
	refusal := RefusalOf(err)
	if refusal.Code != CodeUnavailable {
		return err
	}
	return &tenure.UnavailableError{Key: refusal.Key, Reason: refusal.Reason}
}

// A route is a method and a path with its endpoint. A path that ends in a slash
// is followed by a name. Package http's own mux would clean paths, and so
// change names.
type route struct {
	method   string
	path     string    // encoded
	role     auth.Role // that it takes
	endpoint endpoint  // nil for the watch, which writes its answer itself
}

func (r *route) String() string { return r.method + " " + r.path }

// name returns the decoded name that follows the route's path.
func (r *route) name(path string) (name string, ok bool) {
	if !strings.HasSuffix(r.path, "/") || r.path == "/" {
		return "", path == r.path
	}
	encoded, ok := strings.CutPrefix(path, r.path)
	if !ok {
		return "", false
	}
	name, err := url.PathUnescape(encoded)
	return name, err == nil
}

// allows reports whether the route is for that method. A HEAD is a GET without
// the body, which a watch and a backup have nothing without.
func (r *route) allows(method string) bool {
	if method == http.MethodOptions { // HAProxy's default for health checks
		return r.role == auth.None
	}
	return method == r.method || method == http.MethodHead && r.method == http.MethodGet && r.endpoint != nil && r.path != "/v1/backup"
}

// find returns the route of a request and the name in its path.
func (s *server) find(r *http.Request) (*route, string, error) {
	path := r.URL.EscapedPath()
	var methods []string
	for i := range s.routes {
		name, ok := s.routes[i].name(path)
		switch {
		case !ok:
		case s.routes[i].allows(r.Method):
			return &s.routes[i], name, nil
		default:
			methods = append(methods, s.routes[i].method)
		}
	}
	if methods == nil {
		return nil, "", refusedWith(http.StatusNotFound, "path", shown([]byte(path)), "an API path such as /v1/leases")
	}
	slices.Sort(methods)
	refusal := refusedWith(http.StatusMethodNotAllowed, "method", shown([]byte(r.Method)), fmt.Sprintf("%s for %s", strings.Join(methods, " or "), shown([]byte(path))))
	refusal.allow = strings.Join(methods, ", ")
	return nil, "", refusal
}

// query returns the query's parameters, which must be among those named and
// come once.
func query(r *request, names ...string) (url.Values, error) {
	values, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return nil, invalid("query", shown([]byte(r.URL.RawQuery)), "well formed: "+err.Error())
	}
	bound := "omitted: this endpoint has no parameters"
	if len(names) > 0 {
		bound = "one of " + strings.Join(names, ", ")
	}
	for name, given := range values {
		if !slices.Contains(names, name) {
			return nil, invalid("query parameter", strconv.Quote(name), bound)
		}
		if len(given) > 1 {
			return nil, invalid(name, shown([]byte(given[1])), "given once")
		}
	}
	return values, nil
}

// admit refuses what a page in a browser sends; see the package's comment.
func (s *server) admit(r *http.Request) error {
	if origin := r.Header.Get("Origin"); origin != "" {
		return refusedWith(http.StatusForbidden, "Origin header", strconv.Quote(origin), "omitted: web pages cannot call the API")
	}
	if onLoopback(r) && !s.knows(r.Host) {
		return refusedWith(http.StatusForbidden, "Host header", strconv.Quote(r.Host), "an IP address, localhost, the advertised name or a name in --http-host, over a loopback connection")
	}
	return nil
}

// onLoopback reports whether the connection arrived at a loopback address.
func onLoopback(r *http.Request) bool {
	addr, ok := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
	return ok && addr.IP.IsLoopback()
}

// knows reports whether a Host header can't be the name of somebody else's
// site.
func (s *server) knows(host string) bool {
	name := host
	if n, _, err := net.SplitHostPort(host); err == nil {
		name = n
	}
	name = strings.ToLower(strings.TrimSuffix(strings.Trim(name, "[]"), "."))
	if _, err := netip.ParseAddr(name); err == nil || !strings.Contains(name, ".") || strings.HasSuffix(name, ".localhost") {
		return true
	}
	return slices.ContainsFunc(s.hosts, func(known string) bool { return strings.EqualFold(known, name) })
}

const (
	// TimeoutHeader is the header of a request that says, in whole
	// milliseconds, within which time the caller wants an answer, its wait in
	// line included. The node answers then at the latest, and can still say that
	// nothing was applied, where a caller that hangs up would not know.
	TimeoutHeader = "Tenure-Timeout-Ms"

	// Allowance is how long the server works on a request, beyond the longest
	// wait that it asks for, before it answers that the outcome is unknown, if
	// the caller doesn't want to know sooner.
	Allowance = 30 * time.Second

	// MaxTimeout is the longest that a TimeoutHeader can ask for.
	MaxTimeout = tenure.MaxWait + Allowance
)

// timeoutOf returns what the request's TimeoutHeader says, or MaxTimeout.
func timeoutOf(r *http.Request) (time.Duration, error) {
	given, ok := r.Header[TimeoutHeader]
	if !ok {
		return MaxTimeout, nil
	}
	millis, err := strconv.ParseInt(given[0], 10, 64)
	if err != nil || millis < 1 || millis > MaxTimeout.Milliseconds() || len(given) > 1 {
		return 0, invalid(TimeoutHeader+" header", shown([]byte(given[0])), fmt.Sprintf("given once, from 1 to %d", MaxTimeout.Milliseconds()))
	}
	return time.Duration(millis) * time.Millisecond, nil
}

// bounded returns the context under which a request is worked on that waits
// for at most so long.
func bounded(r *request, wait time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(r.Context(), min(wait+Allowance, r.timeout))
}

// onItsWay is how long an answer may be on its way back.
const onItsWay = 250 * time.Millisecond

// askTimeout has the node answer before ctx ends.
func askTimeout(ctx context.Context, header http.Header) {
	deadline, ok := ctx.Deadline()
	if !ok {
		return
	}
	left := time.Until(deadline)
	left = min(left-min(left/10, onItsWay), MaxTimeout)
	header.Set(TimeoutHeader, strconv.FormatInt(max(left.Milliseconds(), 1), 10))
}

// largeBody is from how many bytes on a body, and largeAnswer from how many items
// on an answer, takes a turn to be decoded or encoded.
const (
	largeBody   = 16 << 10
	largeAnswer = 100
)

// coding has a token for each large body that is decoded or encoded now. Each takes
// a processor for a while, and more at a time would not be done sooner. But all else
// in the process would wait behind them for its turn on a processor, at every step:
// Raft, and whoever renews leases.
var coding = make(chan struct{}, max(runtime.GOMAXPROCS(0)/2, 1))

// enterCoding waits for a turn. The caller calls leave when it is done.
func enterCoding() (leave func()) {
	coding <- struct{}{}
	return func() { <-coding }
}

// How long a client may take to send the body of a request, and of one that is
// refused.
const (
	bodyTime        = 30 * time.Second
	refusedBodyTime = time.Second
)

// A refusal of HTTP's own has a status that its error doesn't tell.
type refusedRequest struct {
	*tenure.InvalidError
	status int
	allow  string // methods, if that is what was refused
}

// Unwrap returns the error, for the refusal's text.
func (r *refusedRequest) Unwrap() error { return r.InvalidError }

func refusedWith(status int, field, value, bound string) *refusedRequest {
	return &refusedRequest{InvalidError: &tenure.InvalidError{Field: field, Value: value, Bound: bound}, status: status}
}

func invalid(field, value, bound string) error {
	return &tenure.InvalidError{Field: field, Value: value, Bound: bound}
}

// refuse answers a whole request with a refusal.
func refuse(w http.ResponseWriter, err error) {
	refusal := RefusalOf(err)
	status := refusal.status()
	var request *refusedRequest
	if errors.As(err, &request) {
		status = request.status
		if request.allow != "" {
			w.Header().Set("Allow", request.allow)
		}
	}
	write(w, status, refusal)
}

// write answers with an object and a newline.
func write(w http.ResponseWriter, status int, answer any) {
	body, err := encode(answer)
	if err != nil {
		// No type of the API can get here; but an answer that can't be written
		// must not look like a success.
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	header := w.Header()
	header.Set("Content-Type", "application/json")
	header.Set("Content-Length", strconv.Itoa(body.Len()))
	w.WriteHeader(status)
	_, _ = w.Write(body.Bytes()) // fails only if the client is gone
}

func encode(answer any) (*bytes.Buffer, error) {
	items := 0
	switch a := answer.(type) {
	case Leases:
		items = len(a.Leases)
	case Results:
		items = len(a.Results)
	}
	if items > largeAnswer {
		defer enterCoding()()
	}
	var body bytes.Buffer
	encoder := json.NewEncoder(&body)
	encoder.SetEscapeHTML(false)
	err := encoder.Encode(answer)
	return &body, err
}

// A Backend is what the server answers from: a node. Its methods can be called
// concurrently and honour their contexts; their errors are those of package
// tenure. An error of another kind is answered as unavailable.
type Backend interface {
	tenure.Store

	// Get returns a key's record, linearizably.
	Get(ctx context.Context, key string) (tenure.View, error)
	// List returns a page of records.
	List(ctx context.Context, l tenure.Listing) (tenure.Page, error)
	// Watch begins a watch, which whoever asked for it closes.
	Watch(o tenure.WatchOptions) (tenure.Watch, error)

	Status() tenure.Status
	// Ready returns nil if the node can serve, or what it waits for.
	Ready() error
	Members(ctx context.Context) ([]tenure.Member, error)
	Join(ctx context.Context, id, addr string, nonvoter bool) error
	Remove(ctx context.Context, id string) error
	Transfer(ctx context.Context, id string) error
	Configure(ctx context.Context, c tenure.ClusterChange) error
	// Backup writes a backup of the cluster to w.
	Backup(ctx context.Context, w io.Writer) error
	// WriteMetrics writes figures in Prometheus' text format.
	WriteMetrics(w io.Writer) error
}
