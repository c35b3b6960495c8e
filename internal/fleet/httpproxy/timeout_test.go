package httpproxy_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"
)

// A headerSignal calls a function when a status is set.
type headerSignal struct {
	http.ResponseWriter
	signal func()
}

func (w headerSignal) WriteHeader(status int) {
	w.ResponseWriter.WriteHeader(status)
	w.signal()
}

// An http.TimeoutHandler responds without Connection: close. In full-duplex mode, the server would then
// take the rest of the upload for the next request. The server waits at a mutex, so the test uses real time.
func TestTimeoutDuringAnUploadKeepsTheFraming(t *testing.T) {
	s := newService(t)
	s.handshake = true
	stream := func(w http.ResponseWriter, r *http.Request, _ string) error {
		control := http.NewResponseController(w)
		control.EnableFullDuplex()
		time.Sleep(50 * time.Millisecond) // By now, the forward waits for the client's next bytes.
		control.Flush()
		_, err := io.Copy(io.Discard, r.Body)
		return err
	}
	s.routes = func(r *replica) http.Handler { return r.Wrap(r.Handle(ann, stream)) }
	s.own(s.join("owner"))
	timedOut := make(chan struct{})
	s.routes = func(r *replica) http.Handler {
		upload := http.MaxBytesHandler(r.Handle(ann, stream), 1<<20)
		mux := http.NewServeMux()
		mux.HandleFunc("/t/", func(w http.ResponseWriter, req *http.Request) {
			defer close(timedOut)
			ctx, timeOut := context.WithCancel(req.Context())
			defer timeOut()
			inner := func(w http.ResponseWriter, req *http.Request) { upload.ServeHTTP(headerSignal{w, timeOut}, req) }
			http.TimeoutHandler(http.HandlerFunc(inner), time.Hour, "").ServeHTTP(w, req.WithContext(ctx))
		})
		return r.Wrap(mux)
	}
	conn := must(net.Dial("tcp", s.join("entry").addr))
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(time.Minute))

	const rest = "GET /rest-of-the-body HTTP/1.1\r\nHost: a\r\n\r\n"
	fmt.Fprintf(conn, "POST /t/ann HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n4\r\none\n\r\n%x\r\n", len(rest))
	select {
	case <-timedOut:
	case <-time.After(time.Minute):
		t.Fatal("the forward has set no status")
	}
	time.Sleep(100 * time.Millisecond) // The server gives up the pending read, if it can.
	io.WriteString(conn, rest+"\r\n0\r\n\r\n")
	conn.(*net.TCPConn).CloseWrite()
	received, _ := io.ReadAll(conn) // The server may reset the connection.
	if text := string(received); !strings.HasPrefix(text, "HTTP/1.1 503") || strings.Count(text, "HTTP/1.1 ") != 1 {
		t.Errorf("got %q, want one response with the status 503", text)
	}
}
