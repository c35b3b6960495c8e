package httpapi

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"flag"
	"net/http"
	"net/http/httptest"
	"os"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"example.com/tenure"
	"example.com/tenure/auth"
	"example.com/tenure/internal/history"
	"example.com/tenure/internal/wire"
)

var updateOpenAPI = flag.Bool("update", false, "rewrite docs/reference/openapi.json")

// An operation documents a route. TestOpenAPI sends its example to the server.
type operation struct {
	id, summary string
	example     string // "METHOD TARGET", with every query parameter; a leading ! marks a required one
	body        any    // example, or nil
	responses   []any  // a value of each JSON type, the example's first; or a media type
}

var operations = []operation{
	{"acquire", "Acquire one key, or several in keys", "POST /v1/acquire", AcquireRequest{Key: "k", Owner: "o", RequestID: "q", TTLMillis: 10000}, []any{Grant{}, Results{}}},
	{"renew", "Renew tenures of one owner", "POST /v1/renew", RenewRequest{Owner: "o", TTLMillis: 10000, Tenures: []Tenure{{"k", 1}}}, []any{Results{}}},
	{"forget", "Declare a key's stored data dead", "POST /v1/forget", ForgetRequest{Key: "k", Owner: "o", Epoch: 1}, []any{Grant{}}},
	{"release", "Release tenures of one owner", "POST /v1/release", ReleaseRequest{Owner: "o", Tenures: []Ending{{Key: "k", Epoch: 1}}}, []any{Results{}}},
	{"list", "List records", "GET /v1/leases?prefix=k&owner=o&limit=1&cursor=a", nil, []any{Leases{}}},
	{"get", "Read a record", "GET /v1/leases/{key}", nil, []any{Lease{}}},
	{"getByQuery", "Read a record through a proxy that normalizes paths", "GET /v1/lease?!key=k", nil, []any{Lease{}}},
	{"watch", "Stream changes; the data of each event is an Event", "GET /v1/watch?prefix=&key=k", nil, []any{"text/event-stream"}},
	{"history", "Read a key's history, newest first", "GET /v1/history?!key=old&at=0s&before=9&limit=1", nil, []any{history.Page{}}},
	{"status", "Read this node's status", "GET /v1/status", nil, []any{Status{}}},
	{"members", "List members", "GET /v1/members", nil, []any{Members{}}},
	{"join", "Add a member", "POST /v1/members", JoinRequest{ID: "n4", Addr: "127.0.0.1:7403"}, []any{done{}}},
	{"remove", "Remove a member", "DELETE /v1/members/{id}", nil, []any{done{}}},
	{"transfer", "Transfer leadership", "POST /v1/transfer", TransferRequest{}, []any{done{}}},
	{"configure", "Change cluster settings", "POST /v1/cluster", ClusterRequest{Finalize: true}, []any{done{}}},
	{"init", "Create the cluster", "POST /v1/init", done{}, []any{InitResponse{}}},
	{"recover", "Recover a cluster with voter seats", "POST /v1/recover", RecoverRequest{OldClusterIsGone: true, RequestID: "a1"}, []any{RecoverResponse{}}},
	{"prune", "Remove free and expired records", "POST /v1/prune", tenure.PruneRequest{Prefix: "job-", DryRun: true}, []any{tenure.PruneResult{}}},
	{"backup", "Download a backup", "GET /v1/backup", nil, []any{"application/octet-stream"}},
	{"metrics", "Read Prometheus metrics", "GET /metrics", nil, []any{"text/plain"}},
	{"page", "Show the status page", "GET /?key=&at=&before=0&prefix=&owner=&fleet=&replica=&cursor=&internal=", nil, []any{"text/html"}},
	{"health", "Check that the process responds", "GET /healthz", nil, []any{Health{}}},
	{"ready", "Check that the node can serve", "GET /readyz", nil, []any{Health{}}},
}

type object = map[string]any

// schemas collects the JSON schemas of named Go types.
type schemas object

func (s schemas) oneOf(values ...any) object {
	var all []object
	for _, v := range values {
		all = append(all, s.of(reflect.TypeOf(v)))
	}
	if len(all) == 1 {
		return all[0]
	}
	return object{"oneOf": all}
}

func (s schemas) of(t reflect.Type) object {
	switch kind := t.Kind(); {
	case t == reflect.TypeFor[Result]():
		return s.oneOf(Grant{}, Refusal{})
	case t == reflect.TypeFor[time.Time]():
		return object{"type": "string", "format": "date-time"}
	case kind == reflect.Pointer:
		return s.of(t.Elem())
	case kind == reflect.Slice:
		return object{"type": "array", "items": s.of(t.Elem())}
	case kind == reflect.String:
		return object{"type": "string"}
	case kind == reflect.Bool:
		return object{"type": "boolean"}
	case kind >= reflect.Int && kind <= reflect.Uint64:
		return object{"type": "integer", "format": "int64"}
	case t.NumField() == 0:
		return object{"type": "object"}
	}
	properties, required := object{}, []string(nil)
	for _, field := range reflect.VisibleFields(t) {
		if field.Anonymous { // its fields follow
			continue
		}
		name, _, optional := strings.Cut(field.Tag.Get("json"), ",")
		properties[name] = s.of(field.Type)
		if !optional {
			required = append(required, name)
		}
	}
	name, schema := t.Name(), object{"type": "object", "properties": properties}
	if strings.HasSuffix(t.PkgPath(), "/history") {
		name = "History" + name
	}
	s[name] = schema
	if required != nil {
		schema["required"] = required
	}
	return object{"$ref": "#/components/schemas/" + name}
}

func (s schemas) content(values ...any) object {
	if mediaType, ok := values[0].(string); ok {
		return object{mediaType: object{"schema": object{"type": "string", "format": "binary"}}}
	}
	return object{"application/json": object{"schema": s.oneOf(values...)}}
}

func parameter(name, in string, required bool) object {
	kind := "string"
	if name == "limit" || name == "before" || name == TimeoutHeader {
		kind = "integer"
	}
	return object{"name": name, "in": in, "required": required, "schema": object{"type": kind}}
}

// parts returns the method, the path template and the marked names of the query parameters.
func (o operation) parts() (method, path string, names []string) {
	method, target, _ := strings.Cut(o.example, " ")
	path, query, _ := strings.Cut(target, "?")
	for _, pair := range strings.FieldsFunc(query, func(r rune) bool { return r == '&' }) {
		name, _, _ := strings.Cut(pair, "=")
		names = append(names, name)
	}
	return method, path, names
}

func (o operation) describe(s schemas, role auth.Role) object {
	_, path, names := o.parts()
	parameters := []object{{"$ref": "#/components/parameters/Timeout"}, {"$ref": "#/components/parameters/Cluster"}}
	if _, name, ok := strings.Cut(strings.TrimSuffix(path, "}"), "{"); ok {
		parameters = append(parameters, parameter(name, "path", true))
	}
	for _, name := range names {
		name, required := strings.CutPrefix(name, "!")
		parameters = append(parameters, parameter(name, "query", required))
	}
	if o.id == "watch" {
		parameters = append(parameters, parameter("Last-Event-ID", "header", false))
		s.oneOf(Event{})
	}
	described := object{
		"operationId": o.id, "summary": o.summary, "description": "Required role: " + role.String() + ".", "parameters": parameters,
		"responses": object{"200": object{"description": "Success", "content": s.content(o.responses...)}, "default": object{"$ref": "#/components/responses/Error"}},
	}
	if o.body != nil {
		described["requestBody"] = object{"required": true, "content": object{"application/json": object{"schema": s.oneOf(o.body), "example": o.body}}}
	}
	return described
}

// check sends the example, compares the response with the description, and returns the route.
func (o operation) check(t *testing.T, s *server) *route {
	method, target, _ := strings.Cut(strings.NewReplacer("!", "", "{key}", "k", "{id}", "n4").Replace(o.example), " ")
	var body []byte
	if o.body != nil {
		body, _ = json.Marshal(o.body)
	}
	r, w := httptest.NewRequestWithContext(deadline(t, time.Second), method, target, bytes.NewReader(body)), httptest.NewRecorder()
	s.ServeHTTP(w, r)
	mediaType, raw := o.responses[0].(string)
	if w.Code != http.StatusOK || !strings.HasPrefix(w.Header().Get("Content-Type"), cmp.Or(mediaType, "application/json")) {
		t.Fatalf("%s: %d %v %s", o.id, w.Code, w.Header(), w.Body)
	}
	if !raw {
		if err := decodeObject(w.Body.Bytes(), reflect.New(reflect.TypeOf(o.responses[0])).Interface()); err != nil {
			t.Errorf("%s: the response is not a %T: %v", o.id, o.responses[0], err)
		}
	}
	// The error for an unknown query parameter lists the known ones.
	var refusal Refusal
	_ = json.Unmarshal(ask(s, method, r.URL.Path+"?unknown", "").Body.Bytes(), &refusal)
	_, known, _ := strings.Cut(refusal.Bound, "one of ")
	if _, _, names := o.parts(); known != strings.ReplaceAll(strings.Join(names, ", "), "!", "") {
		t.Errorf("%s: the server has the parameters %q", o.id, known)
	}
	route, _, _ := s.find(r)
	return route
}

type fakeKeeper struct{ Keeper }

func (fakeKeeper) Attach(func() Status) {}

func (fakeKeeper) Seats() *Seats { return &Seats{Voters: []string{}, Holders: []Seat{}} }

func (fakeKeeper) Recover(context.Context, RecoverRequest) (RecoverResponse, error) {
	return RecoverResponse{}, nil
}

type initializedFake struct{ *fake }

func (initializedFake) InitCluster(context.Context) (InitResponse, error) { return InitResponse{}, nil }

func TestOpenAPI(t *testing.T) {
	paths, types := map[string]object{}, schemas{}
	synctest.Test(t, func(t *testing.T) {
		cfg, f := populated("old")
		cfg.Backend = initializedFake{f}
		cfg.Keeper = fakeKeeper{}
		cfg.LogEnd = func() LogEnd { return LogEnd{} }
		cfg.Hello = func() wire.Hello { return wire.Hello{ClusterID: "c"} }
		cfg.Prune = func(context.Context, tenure.PruneRequest) (tenure.PruneResult, error) {
			return tenure.PruneResult{}, nil
		}
		s, described := NewHandler(cfg).(*server), map[*route]bool{}
		for _, o := range operations {
			method, path, _ := o.parts()
			if paths[path] == nil {
				paths[path] = object{}
			}
			route := o.check(t, s)
			paths[path][strings.ToLower(method)], described[route] = o.describe(types, route.role), true
		}
		for i := range s.routes {
			if !described[&s.routes[i]] {
				t.Errorf("%v is missing from operations", &s.routes[i])
			}
		}
	})
	want, err := json.MarshalIndent(object{
		"openapi":  "3.0.3",
		"info":     object{"title": "Tenure", "version": "v1", "description": "See http-api.md for meanings and limits. Generated by: go test ./internal/httpapi -run OpenAPI -update"},
		"servers":  []object{{"url": "http://127.0.0.1:7400"}},
		"security": []object{{}, {"token": []string{}}},
		"paths":    paths,
		"components": object{
			"schemas":         types,
			"parameters":      object{"Timeout": parameter(TimeoutHeader, "header", false), "Cluster": parameter(ClusterHeader, "header", false)},
			"responses":       object{"Error": object{"description": "409 held, 410 lost, 503 unavailable; otherwise invalid", "content": types.content(Refusal{})}},
			"securitySchemes": object{"token": object{"type": "http", "scheme": "bearer"}},
		},
	}, "", " ")
	const path = "../../docs/reference/openapi.json"
	want = append(want, '\n')
	if err == nil && *updateOpenAPI {
		err = os.WriteFile(path, want, 0o644)
	}
	if got, _ := os.ReadFile(path); err != nil || !bytes.Equal(got, want) {
		t.Errorf("%s is out of date (%v): run go test ./internal/httpapi -run OpenAPI -update", path, err)
	}
}
