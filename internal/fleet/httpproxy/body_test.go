package httpproxy

import (
	"net/http"
	"net/http/httptest"
	"reflect"
	"strings"
	"testing"
)

// The names of these types change between versions of Go.
func TestServerTypesAreRecognized(t *testing.T) {
	for _, http2 := range []bool{false, true} {
		server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if !fromServer(reflect.TypeOf(w)) || !fromServer(reflect.TypeOf(r.Body)) {
				t.Errorf("%s: %T or %T is taken for middleware", r.Proto, w, r.Body)
			}
			if name := UnknownType(w, r); name != "" {
				t.Errorf("%s: %s would cause a warning", r.Proto, name)
			}
		}))
		server.EnableHTTP2 = http2
		server.StartTLS()
		defer server.Close()
		response, err := server.Client().Post(server.URL, "text/plain", strings.NewReader("hello"))
		if err != nil {
			t.Fatal(err)
		}
		response.Body.Close()
	}
}
