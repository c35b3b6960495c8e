package differential_test

import (
	"fmt"
	"io"
	"net/http"
)

// readerOf returns a reader of r's body for a value of the word "reads". The caller must call stop after the request.
func readerOf(reads string, w http.ResponseWriter, r *http.Request) (read reader, stop func()) {
	if reads == "" {
		return r.Body.Read, func() {}
	}
	// A pending read holds a mutex of the server's body, and virtual time would stop if the response waited for it.
	if reads == "ahead" && !expectsContinue(r) && http.NewResponseController(w).EnableFullDuplex() == nil {
		return readAhead(w, r)
	}
	return func(p []byte) (n int, err error) {
		done := make(chan struct{})
		go func() {
			defer close(done)
			defer recoverAs(&err)
			n, err = r.Body.Read(p)
		}()
		<-done
		repanic(err)
		return n, err
	}, func() {}
}

// readAhead always has a read of the body pending, as a parallel decompressor does.
func readAhead(w http.ResponseWriter, r *http.Request) (read reader, stop func()) {
	w.Header().Set("Connection", "close") // The server may have to interrupt the last read.
	out, in := io.Pipe()
	go func() {
		var err error
		defer func() { in.CloseWithError(err) }()
		defer recoverAs(&err)
		_, err = io.Copy(in, reader(r.Body.Read))
	}()
	return func(p []byte) (int, error) {
		n, err := out.Read(p)
		repanic(err)
		return n, err
	}, func() { out.Close() }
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
