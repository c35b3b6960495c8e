package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	jepsenlite "example.com/tenure/jepsen-lite"
)

// maxResponse limits the body of a service's response.
const maxResponse = 32 << 20

// errResponse is a successful response that does not have the form that the flags describe.
var errResponse = errors.New("cannot interpret the response")

// An endpoint is the template of a request.
type endpoint struct{ method, url, body string }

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

// An httpClient implements Write and Read of [jepsenlite.Fleet] from templates.
type httpClient struct {
	write, read endpoint
	headers     []string // "Name: value"
	ttl         time.Duration

	// Where responses have these: a path in the JSON body such as .data.id, or for
	// epoch and owner a header's name.
	epoch, owner, values string

	client http.Client
	fail   func(error) // ends the run
}

func (c *httpClient) Write(ctx context.Context, r jepsenlite.Replica, key string, value uint64) (jepsenlite.Ack, error) {
	ack, _, err := c.call(ctx, c.write, r, key, value)
	return ack, err
}

func (c *httpClient) Read(ctx context.Context, r jepsenlite.Replica, key string) (found jepsenlite.Values, err error) {
	if c.read.url == "" {
		return found, errors.ErrUnsupported
	}
	var body []byte
	if found.Ack, body, err = c.call(ctx, c.read, r, key, 0); err != nil {
		return found, err
	}
	if found.Values, err = parseValues(body, c.values); err != nil {
		err = fmt.Errorf("%w to a read of %s through %s: %w: see --values", errResponse, key, r.Name, err)
		c.fail(err)
	}
	return found, err
}

// call returns an error for any status but 2xx. The outcome of a write is then unknown.
func (c *httpClient) call(ctx context.Context, e endpoint, r jepsenlite.Replica, key string, value uint64) (ack jepsenlite.Ack, body []byte, err error) {
	req, err := c.request(ctx, e, r, key, value)
	if err != nil {
		return ack, nil, err
	}
	res, err := c.client.Do(req)
	if err != nil {
		return ack, nil, err
	}
	defer res.Body.Close()
	switch body, err = io.ReadAll(io.LimitReader(res.Body, maxResponse+1)); {
	case err != nil:
		return ack, nil, err
	case res.StatusCode/100 != 2:
		return ack, nil, fmt.Errorf("%s: %.200s", res.Status, bytes.TrimSpace(body))
	case len(body) > maxResponse:
		err = fmt.Errorf("it is larger than %d bytes", maxResponse)
	default:
		ack.Owner = field(res.Header, body, c.owner)
		if text := field(res.Header, body, c.epoch); text != "" {
			if ack.Epoch, err = strconv.ParseUint(text, 10, 64); err != nil {
				err = fmt.Errorf("the epoch %.40q in %s is not a whole number", text, c.epoch)
			}
		}
	}
	if err != nil {
		err = fmt.Errorf("%w to %s %s: %w", errResponse, req.Method, req.URL.Redacted(), err)
		c.fail(err)
	}
	return ack, body, err
}

func (c *httpClient) request(ctx context.Context, e endpoint, r jepsenlite.Replica, key string, value uint64) (*http.Request, error) {
	v := variablesOf(r, c.ttl)
	v["value"] = strconv.FormatUint(value, 10)
	v["key"] = strings.ReplaceAll(url.QueryEscape(key), "+", "%20") // valid in a path and in a query
	target := v.expand(e.url)
	sample := placeholder.ReplaceAllString(e.body, "0")
	isJSON := strings.ContainsAny(sample, "{[") && json.Valid([]byte(sample))
	if v["key"] = key; isJSON {
		quoted, _ := json.Marshal(key) // a string cannot fail
		v["key"] = string(quoted[1 : len(quoted)-1])
	}
	req, err := http.NewRequestWithContext(ctx, e.method, target, strings.NewReader(v.expand(e.body)))
	if err != nil {
		return nil, err
	}
	if isJSON {
		req.Header.Set("Content-Type", "application/json")
	}
	v["key"] = key
	for _, header := range c.headers {
		name, text, _ := strings.Cut(v.expand(header), ":")
		if text = strings.TrimSpace(text); strings.EqualFold(name, "Host") {
			req.Host = text
		}
		req.Header.Set(name, text)
	}
	return req, nil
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
		if values[i], err = strconv.ParseUint(text, 10, 64); err != nil {
			return nil, fmt.Errorf("%.40q is not one of the written numbers", text)
		}
	}
	return values, nil
}

// scalars follows a path through JSON objects and through every element of arrays. An
// object at the end of the path stands for its keys.
func scalars(text json.RawMessage, path []string) ([]string, error) {
	var array []json.RawMessage
	if json.Unmarshal(text, &array) != nil { // null is an empty array
		array = []json.RawMessage{text}
	}
	var all []string
	for _, element := range array {
		var object map[string]json.RawMessage
		var scalar string
		switch isObject := json.Unmarshal(element, &object) == nil; {
		case len(path) > 0 && object[path[0]] == nil:
			return nil, fmt.Errorf("%.60q has no field %q", element, path[0])
		case len(path) > 0:
			found, err := scalars(object[path[0]], path[1:])
			if err != nil {
				return nil, err
			}
			all = append(all, found...)
		case isObject:
			all = slices.AppendSeq(all, maps.Keys(object))
		default:
			_ = json.Unmarshal(element, &scalar) // a number stays as it is
			all = append(all, cmp.Or(scalar, string(bytes.TrimSpace(element))))
		}
	}
	return all, nil
}
