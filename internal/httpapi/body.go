package httpapi

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"mime"
	"net/http"
	"reflect"
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	strict "sigs.k8s.io/json"

	"example.com/tenure"
	"example.com/tenure/internal/input"
)

// auditedBody is how many bytes of a request body the audit log shows.
const auditedBody = 1 << 10

// read reads the body into one of the request types. There are no query
// parameters with a body.
func read(r *request, into any) error {
	if _, err := query(r); err != nil {
		return err
	}
	if err := checkContentType(r.Header.Get("Content-Type")); err != nil {
		return err
	}
	tooLarge := refusedWith(http.StatusRequestEntityTooLarge, "body", "of more than "+strconv.Itoa(MaxBody)+" bytes", "at most "+strconv.Itoa(MaxBody)+" bytes")
	if r.ContentLength > MaxBody { // said before there may be no memory to read so much
		return tooLarge
	}
	body, err := io.ReadAll(spending{http.MaxBytesReader(r.writer, r.Body, MaxBody), r})
	var beyond *http.MaxBytesError
	var unavailable *tenure.UnavailableError
	switch {
	case errors.As(err, &unavailable):
		return err
	case errors.As(err, &beyond):
		return tooLarge
	case err != nil:
		return invalid("body", "that ends early ("+err.Error()+")", "complete")
	}
	_ = http.NewResponseController(r.writer).SetReadDeadline(time.Time{}) // which would end a long request
	r.body = bytes.Clone(body[:min(len(body), auditedBody)])
	if len(body) > largeBody {
		defer enterCoding()()
	}
	return decodeBody(input.TrimBOM(body), into)
}

// spending reads a body, and spends memory as it comes.
type spending struct {
	body io.Reader
	on   *request
}

func (s spending) Read(p []byte) (int, error) {
	n, err := s.body.Read(p)
	if spent := s.on.spend(n); spent != nil {
		return 0, spent
	}
	return n, err
}

// checkContentType refuses a body that says it is something other than JSON. No
// word is fine, and so is what curl -d says unless it is told otherwise.
func checkContentType(header string) error {
	if header == "" {
		return nil
	}
	kind, _, err := mime.ParseMediaType(header)
	if err == nil && (kind == "application/json" || kind == "text/json" || strings.HasSuffix(kind, "+json") || kind == "application/x-www-form-urlencoded") {
		return nil
	}
	return refusedWith(http.StatusUnsupportedMediaType, "Content-Type header", strconv.Quote(header), "application/json")
}

// decodeBody reads a body, one JSON object, into one of the request types. The
// error is an [*tenure.InvalidError] that names the field, the value and the
// bound.
func decodeBody(body []byte, into any) error {
	if !utf8.Valid(body) { // package json would change it, and with it the key
		return invalid("body", shown(body), "in UTF-8")
	}
	err := decodeObject(body, into)
	var wrong *json.UnmarshalTypeError
	if errors.As(err, &wrong) && strings.HasPrefix(wrong.Value, "number ") {
		err = decodeObject(stringOrNumber.ReplaceAllFunc(body, asInteger), into)
	}
	if err == nil {
		return nil
	}
	if !errors.As(err, &wrong) {
		return invalid("body", fmt.Sprintf("%s (%v)", shown(body), err), "one JSON object and nothing after it")
	}
	field, value := cmp.Or(strings.ReplaceAll(wrong.Field, ".[", "["), "body"), strings.TrimPrefix(wrong.Value, "number ")
	switch value {
	case "string", "number", "bool", "array", "object":
		value = "given as " + value
	}
	return invalid(field, value, boundOf(wrong.Type))
}

var stringOrNumber = regexp.MustCompile(`"(?:[^"\\]|\\.)*"|-?\d[\d.eE+-]*`)

// asInteger rewrites a whole number such as 60000.0 or 6e4, which is how many languages
// encode a computed duration. From 2^53 on, a float may have lost digits.
func asInteger(token []byte) []byte {
	if n, err := strconv.ParseFloat(string(token), 64); err == nil && n == math.Trunc(n) && math.Abs(n) < 1<<53 {
		return strconv.AppendInt(nil, int64(n), 10)
	}
	return token
}

// decodeObject reads an object, and refuses a field that it doesn't know, in another
// case too, or that stands twice: what is passed over would make the request another
// one than its sender means.
func decodeObject(raw []byte, into any) error {
	refused, err := strict.UnmarshalStrict(raw, into)
	if err != nil || len(refused) == 0 {
		return err
	}
	return &json.UnmarshalTypeError{Value: fmt.Sprintf("with the %.80s", refused[0]), Type: reflect.TypeOf(into).Elem()}
}

// MaxItems is how many items a request may have.
const MaxItems = 100_000

// Items are the items of a request. Reading them stops at MaxItems, before
// anything is made of the rest: three bytes of a body can be an item.
type Items[T any] []T

// UnmarshalJSON implements [encoding/json.Unmarshaler].
func (l *Items[T]) UnmarshalJSON(raw []byte) error {
	decoder := json.NewDecoder(bytes.NewReader(raw))
	if start, err := decoder.Token(); start != json.Delim('[') {
		if start == nil && err == nil {
			return nil // null
		}
		return &json.UnmarshalTypeError{Value: shown(raw), Type: reflect.TypeOf(*l)}
	}
	var object json.RawMessage
	for *l = (Items[T]{}); decoder.More(); {
		if len(*l) == MaxItems {
			return &json.UnmarshalTypeError{Value: "with more items", Type: reflect.TypeOf(*l)}
		}
		if err := decoder.Decode(&object); err != nil {
			return err
		}
		var item T
		if err := decodeObject(object, &item); err != nil {
			var wrong *json.UnmarshalTypeError
			if errors.As(err, &wrong) {
				wrong.Field = strings.TrimSuffix(fmt.Sprintf("[%d].%s", len(*l), wrong.Field), ".")
			}
			return err
		}
		*l = append(*l, item)
	}
	return nil
}

// boundOf says what a field of a request type can be.
func boundOf(t reflect.Type) string {
	switch t.Kind() {
	case reflect.Struct:
		names := make([]string, t.NumField())
		for i := range names {
			names[i], _, _ = strings.Cut(t.Field(i).Tag.Get("json"), ",")
		}
		return "an object of " + strings.Join(names, ", ")
	case reflect.Slice:
		return fmt.Sprintf("an array of at most %d items", MaxItems)
	case reflect.String:
		return "a string"
	case reflect.Bool:
		return "true or false"
	}
	return "a whole number that fits 64 bits"
}

// shown returns a piece of a request as a message has it: short and printable.
func shown(raw []byte) string {
	switch {
	case len(raw) == 0:
		return `""`
	case len(raw) > 64:
		return fmt.Sprintf("%d bytes, %.32q...", len(raw), raw[:32])
	case !utf8.Valid(raw) || strings.ContainsFunc(string(raw), func(r rune) bool { return !strconv.IsPrint(r) }):
		return strconv.Quote(string(raw))
	}
	return string(raw)
}
