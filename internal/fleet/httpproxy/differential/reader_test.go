package differential_test

import (
	"fmt"
	"io"
	"net/http"
	"time"
)

// wrapBody wraps r's body as a value of the word "reads" says. The caller must call stop after the request.
func wrapBody(reads string, w http.ResponseWriter, r *http.Request) (wrapped *http.Request, stop func()) {
	if reads == "" {
		return withBody(r, r.Body.Read), func() {}
	}
	// A pending read holds a mutex of the server's body, and virtual time would stop if the response waited for it.
	if reads == "ahead" && !expectsContinue(r) && http.NewResponseController(w).EnableFullDuplex() == nil {
		w.Header().Set("Connection", "close") // The server may have to interrupt the last read.
		wrapped = r.WithContext(r.Context())
		body := readAhead(r.Body)
		wrapped.Body = body
		return wrapped, func() {
			body.Close()
			time.Sleep(time.Microsecond) // The last read must begin before the server closes the body.
		}
	}
	return withBody(r, func(p []byte) (n int, err error) {
		done := make(chan struct{})
		go func() {
			defer close(done)
			defer recoverAs(&err)
			n, err = r.Body.Read(p)
		}()
		<-done
		repanic(err)
		return n, err
	}), func() {}
}

// readAhead always has a read of source pending, as a parallel decompressor does. Like that, it does not close source.
func readAhead(source io.Reader) io.ReadCloser {
	out, in := io.Pipe()
	go func() {
		var err error
		defer func() { in.CloseWithError(err) }()
		defer recoverAs(&err)
		_, err = io.Copy(in, reader(source.Read))
	}()
	return wrappedBody{Closer: out, reader: func(p []byte) (int, error) {
		n, err := out.Read(p)
		repanic(err)
		return n, err
	}}
}

func expectsContinue(r *http.Request) bool {
	return fmt.Sprintf("%T", r.Context().Value(serverBodyKey{})) == "*http.expectContinueReader"
}

// A panicError takes the panic of a reader to the goroutine that waits for the read.
type panicError struct{ error }

func recoverAs(err *error) {
	if value := recover(); value != nil {
		*err = panicError{fmt.Errorf("%v", value)}
	}
}

func repanic(err error) {
	if _, ok := err.(panicError); ok {
		panic(err)
	}
}
