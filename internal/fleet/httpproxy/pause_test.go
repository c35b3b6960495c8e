package httpproxy

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"runtime"
	"testing"
	"testing/synctest"
	"time"
)

func TestOnlyLongPausesUseUpTheHeadersWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &attempt{Exchange: &Exchange{w: httptest.NewRecorder(), arrived: new(http.Request)}}
		b := newReplay(nil, nil)
		pauseDuringRead := func(length time.Duration) (paused bool, waited time.Duration) {
			b.reading <- struct{}{}
			time.AfterFunc(length, func() { <-b.reading })
			defer time.Sleep(length)
			defer b.resume()
			began := time.Now()
			return a.pauseBriefly(t.Context(), b), time.Since(began)
		}
		for i := range 100 {
			if paused, _ := pauseDuringRead(40 * time.Millisecond); !paused {
				t.Fatalf("pause %d has not waited for a short read", i)
			}
		}
		for _, want := range []time.Duration{700 * time.Millisecond, 300 * time.Millisecond, 0} {
			if _, waited := pauseDuringRead(700 * time.Millisecond); waited != want {
				t.Errorf("the pause has taken %v, want %v", waited, want)
			}
		}
	})
}

func TestIsAtLeast(t *testing.T) {
	for built, want := range map[string]bool{
		"go1.25.14": false, "go1.26.8": false, "go1.26.10 X:boringcrypto": false, "go1.26.2-X:nodwarf5": false,
		"go1.26.11": true, "go1.27rc1": true, "go1.27.5": true, "devel go1.28-abcdef": true,
	} {
		if got := isAtLeast(built, "go1.26.11"); got != want {
			t.Errorf("isAtLeast(%q) = %v, want %v", built, got, want)
		}
	}
}

// If another release of Go gains this lock, the valve deadlocks with it. If one loses it, headers wait needlessly.
func TestHeaderLocksBodyMatchesTheServer(t *testing.T) {
	reading, flushed := make(chan struct{}, 1), make(chan struct{})
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		control := http.NewResponseController(w)
		control.EnableFullDuplex()
		<-reading // This was the read of the request's header.
		go r.Body.Read(make([]byte, 1))
		<-reading
		control.Flush()
		close(flushed)
	}))
	server.Listener = notingListener{server.Listener, reading}
	server.Start()
	defer server.Close()
	conn, err := net.Dial("tcp", server.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	io.WriteString(conn, "PUT / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\n")
	limit := time.Minute
	if headerLocksBody {
		limit = 200 * time.Millisecond
	}
	var locks bool
	select {
	case <-flushed:
	case <-time.After(limit):
		locks = true
	}
	if locks != headerLocksBody {
		t.Errorf("with %s, headerLocksBody should be %v", runtime.Version(), locks)
	}
}

// A notingListener reports the start of a Read on its connections, unless an earlier report is still unread.
type notingListener struct {
	net.Listener
	reading chan<- struct{}
}

func (l notingListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	return notingConn{conn, l.reading}, err
}

type notingConn struct {
	net.Conn
	reading chan<- struct{}
}

func (c notingConn) Read(p []byte) (int, error) {
	select {
	case c.reading <- struct{}{}:
	default:
	}
	return c.Conn.Read(p)
}
