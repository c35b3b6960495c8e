package main

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"example.com/tenure/internal/chaosenv"
	"example.com/tenure/internal/input"
	jepsenlite "example.com/tenure/jepsen-lite"
)

// maxResponse limits the body of a service's response.
const maxResponse = 32 << 20

// errResponse is a successful response that does not have the form that the flags describe.
var errResponse = errors.New("cannot interpret the response")

// An endpoint is the template of a request.
type endpoint struct{ flag, method, url, body string }

// parseEndpoint parses "URL" or "METHOD URL".
func parseEndpoint(text, method string) (endpoint, error) {
	fields := strings.Fields(text)
	if len(fields) == 2 {
		method, fields = strings.ToUpper(fields[0]), fields[1:]
	}
	if len(fields) != 1 || !strings.HasPrefix(fields[0], "http://") && !strings.HasPrefix(fields[0], "https://") {
		return endpoint{}, fmt.Errorf("%q must be a URL such as http://{addr}/notes/{key}, optionally after a method", text)
	}
	return endpoint{method: method, url: fields[0]}, nil
}

// An httpClient implements Setup, Write and Read of [jepsenlite.Fleet] from templates.
type httpClient struct {
	ready, setup, write, read endpoint
	headers                   []string // "Name: value"
	ttl, delay                time.Duration
	refused                   []int // the statuses that mean that a request had no effect

	// Where responses have these: a path in the JSON body such as .data.id, or for
	// epoch and owner a header's name.
	epoch, owner, values string
	needsEpoch           bool // --epoch was given
	needsOwner           bool // --owner was given
	patient              bool // --start-timeout was given, and also applies to rejected requests

	env     variables           // the {env:NAME} of headers
	conceal func(string) string // removes credentials from a text

	evidence evidence
	client   http.Client
	fail     func(error) // ends the run
}

// addRefused parses a value of --refused.
func (c *httpClient) addRefused(list string) error {
	items := input.Split(list)
	if len(items) == 0 {
		items = []string{list} // which is no status
	}
	for _, item := range items {
		status, err := strconv.Atoi(item)
		if err != nil || status < 300 || status > 599 {
			return errors.New("must be HTTP statuses from 300 to 599, such as 409,421")
		}
		c.refused = append(c.refused, status)
	}
	return nil
}

func (c *httpClient) checkReady(ctx context.Context, r jepsenlite.Replica) error {
	_, _, err := c.call(ctx, c.ready, r, "", 0)
	return err
}

// Setup takes 409 to mean that the key exists.
func (c *httpClient) Setup(ctx context.Context, r jepsenlite.Replica, key string) error {
	if c.setup.url == "" {
		return nil
	}
	_, status, err := c.call(ctx, c.setup, r, key, 0)
	if status == http.StatusConflict {
		return nil
	}
	return err
}

func (c *httpClient) Write(ctx context.Context, r jepsenlite.Replica, key string, value uint64) (jepsenlite.Ack, error) {
	found, _, err := c.call(ctx, c.write, r, key, value)
	return found.Ack, err
}

func (c *httpClient) Read(ctx context.Context, r jepsenlite.Replica, key string) (jepsenlite.Values, error) {
	if c.read.url == "" {
		return jepsenlite.Values{}, errors.ErrUnsupported
	}
	found, _, err := c.call(ctx, c.read, r, key, 0)
	return found, err
}

// call returns an error for any status but 2xx. The outcome of a write is then unknown,
// unless --refused names the status.
// A successful response that contradicts the flags ends the run.
func (c *httpClient) call(ctx context.Context, e endpoint, r jepsenlite.Replica, key string, value uint64) (found jepsenlite.Values, status int, err error) {
	var connected atomic.Bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected.Store(true) }})
	req, sent, err := c.request(ctx, e, r, key, value)
	if err != nil {
		return found, 0, err
	}
	written, owned, _ := c.evidence.state(key)
	var body []byte
	res, err := c.client.Do(req)
	if err == nil {
		defer res.Body.Close()
		status = res.StatusCode
		body, err = io.ReadAll(io.LimitReader(res.Body, maxResponse+1))
	}
	var mismatch error
	switch {
	case err != nil && ctx.Err() != nil:
		return found, 0, err
	case err != nil && !connected.Load():
		return found, 0, fmt.Errorf("%w: %w", jepsenlite.ErrRefused, err)
	case err != nil:
	case status/100 != 2:
		err = fmt.Errorf("%s: %.200s", res.Status, c.conceal(string(bytes.TrimSpace(body))))
	case e == c.write || e == c.read:
		found, mismatch = c.interpret(e, res.Header, body)
	}
	if slices.Contains(c.refused, status) {
		err = fmt.Errorf("%w: %w", jepsenlite.ErrRefused, err)
	} else if isRejection(status, owned) && !c.patient {
		err = rejection{err}
	}
	c.evidence.note(e.flag, key, func() string { return c.describe(req, sent, res, body, err) }, found.Ack, err == nil)
	// Any response may stand for a key that was never written.
	if final := e == c.read && written || e == c.write && c.read.url == ""; final && err == nil && mismatch == nil {
		mismatch = c.missingField()
	}
	if mismatch == nil {
		return found, status, err
	}
	mismatch = fmt.Errorf("%w to %s for %s: %s", errResponse, e.flag, key, c.conceal(mismatch.Error()))
	if written || e == c.write {
		c.fail(c.evidence.show(mismatch, key))
	}
	return found, status, mismatch
}

// A rejection matches [jepsenlite.ErrRejected], and keeps the text of its cause.
type rejection struct{ error }

func (rejection) Is(target error) bool { return target == jepsenlite.ErrRejected }

func (c *httpClient) interpret(e endpoint, header http.Header, body []byte) (found jepsenlite.Values, err error) {
	if len(body) > maxResponse {
		return found, fmt.Errorf("it is larger than %d bytes", maxResponse)
	}
	if epochs := header[chaosenv.EpochHeader]; len(epochs) > 1 && header.Get(chaosenv.OwnerHeader) != "" {
		header[chaosenv.EpochHeader] = epochs[1:] // The handler has added its own epoch after the fleet's.
	}
	found.Owner = field(header, body, c.owner)
	if text := field(header, body, c.epoch); text != "" {
		if found.Epoch, err = strconv.ParseUint(text, 10, 64); err != nil {
			return found, fmt.Errorf("the epoch %.40q in %s is not a whole number", text, c.epoch)
		}
	}
	if e == c.read {
		if found.Values, err = parseValues(body, c.values); err != nil {
			return found, fmt.Errorf("%w: use --values to say where the numbers are", err)
		}
	}
	return found, nil
}

// missingField reports a flag that names a field which no response has had.
func (c *httpClient) missingField() error {
	switch _, _, reported := c.evidence.state(""); {
	case c.needsEpoch && reported.Epoch == 0:
		return fmt.Errorf("no response has an epoch in --epoch %s", c.epoch)
	case c.needsOwner && reported.Owner == "":
		return fmt.Errorf("no response has an owner in --owner %s", c.owner)
	}
	return nil
}

// addRequest adds the placeholders of a request, apart from {key}.
func (v variables) addRequest(value uint64, delay time.Duration) {
	due := time.Now().Add(delay + time.Millisecond).Truncate(time.Millisecond)
	v["value"] = strconv.FormatUint(value, 10)
	v["delay_s"], v["delay_ms"] = strconv.FormatFloat(delay.Seconds(), 'f', -1, 64), strconv.FormatInt(delay.Milliseconds(), 10)
	v["due"], v["due_ms"] = due.UTC().Format("2006-01-02T15:04:05.000Z"), strconv.FormatInt(due.UnixMilli(), 10)
}

// request returns a request and its body.
func (c *httpClient) request(ctx context.Context, e endpoint, r jepsenlite.Replica, key string, value uint64) (*http.Request, string, error) {
	v := variablesOf(r, c.ttl)
	v.addRequest(value, c.delay)
	v["key"] = strings.ReplaceAll(url.QueryEscape(key), "+", "%20") // valid in a path and in a query
	target := v.expand(e.url)
	v["key"] = key
	template := v.encode(e.body)
	sample := placeholder.ReplaceAllString(template, "0")
	isJSON := strings.ContainsAny(sample, "{[") && json.Valid([]byte(sample))
	if isJSON {
		quoted, _ := json.Marshal(key) // a string cannot fail
		v["key"] = string(quoted[1 : len(quoted)-1])
	}
	body := v.expand(template)
	req, err := http.NewRequestWithContext(ctx, e.method, target, strings.NewReader(body))
	if err != nil {
		return nil, "", err
	}
	if isJSON {
		req.Header.Set("Content-Type", "application/json")
	}
	v["key"] = key
	maps.Copy(v, c.env)
	for _, header := range c.headers {
		name, text, _ := strings.Cut(v.expand(header), ":")
		text = strings.TrimSpace(text)
		if strings.EqualFold(name, "Host") {
			req.Host = text
		}
		req.Header.Set(name, text)
	}
	return req, body, nil
}

// field returns a header, or a scalar of the JSON body if where starts with a dot.
func field(header http.Header, body []byte, where string) string {
	if !strings.HasPrefix(where, ".") {
		return header.Get(where)
	}
	if found, err := scalars(body, pathOf(where)); err == nil && len(found) == 1 {
		return found[0]
	}
	return ""
}

func pathOf(text string) []string {
	return strings.FieldsFunc(text, func(r rune) bool { return r == '.' || r == '[' || r == ']' })
}

// parseValues returns the numbers in a read's response: those at a path in JSON, or
// those of a text that separates them with spaces, commas or newlines.
func parseValues(body []byte, path string) ([]uint64, error) {
	texts := strings.Fields(strings.ReplaceAll(string(body), ",", " "))
	if path != "" || json.Valid(body) {
		var err error
		if texts, err = scalars(body, pathOf(path)); err != nil {
			return nil, err
		}
	}
	values := make([]uint64, len(texts))
	for i, text := range texts {
		var err error
		if values[i], err = parseNumber(text); err != nil {
			return nil, fmt.Errorf("%.40q is not one of the written numbers", text)
		}
	}
	return values, nil
}

// parseNumber accepts decimal digits, and their base64 form, which never starts with a digit.
func parseNumber(text string) (uint64, error) {
	n, err := strconv.ParseUint(text, 10, 64)
	if err == nil {
		return n, nil
	}
	digits, err := base64.StdEncoding.DecodeString(text)
	if err != nil {
		return 0, err
	}
	return strconv.ParseUint(string(digits), 10, 64)
}

// scalars follows a path through JSON objects and through every element of arrays. An
// object at the end of the path stands for its keys.
func scalars(text []byte, path []string) ([]string, error) {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	var root any
	if !json.Valid(text) || decoder.Decode(&root) != nil {
		root = string(bytes.TrimSpace(text))
	}
	return appendScalars(nil, root, path)
}

func appendScalars(all []string, value any, path []string) (_ []string, err error) {
	array, isArray := value.([]any)
	if !isArray && value != nil { // null is an empty array
		array = []any{value}
	}
	for _, element := range array {
		object, isObject := element.(map[string]any)
		switch {
		case len(path) > 0:
			inner, ok := object[path[0]]
			if !ok {
				text, _ := json.Marshal(element) // it was decoded from JSON
				return nil, fmt.Errorf("%.60q has no field %q", text, path[0])
			}
			if all, err = appendScalars(all, inner, path[1:]); err != nil {
				return nil, err
			}
		case isObject || element == nil:
			all = slices.AppendSeq(all, maps.Keys(object))
		default:
			all = append(all, fmt.Sprint(element))
		}
	}
	return all, nil
}
