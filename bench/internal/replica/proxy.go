package replica

import (
	"crypto/tls"
	"io"
	"log"
	"net/http"
	"net/http/httputil"
	"net/url"
	"sync"

	"example.com/tenure/auth"
)

func defaultProxy(backend string) *httputil.ReverseProxy {
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: backend})
	proxy.ErrorLog = log.New(io.Discard, "", 0) // the load generator counts failures
	return proxy
}

// tunedProxy uses mutual TLS unless credentials is nil.
func tunedProxy(backend string, credentials *auth.TLS) *httputil.ReverseProxy {
	proxy := defaultProxy(backend)
	transport := &http.Transport{MaxIdleConnsPerHost: 256}
	if credentials != nil {
		transport.DialContext = (&tls.Dialer{Config: credentials.ReplicaConfig("")}).DialContext
	}
	proxy.Transport = transport
	proxy.BufferPool = &bufferPool{sync.Pool{New: func() any { return new(buffer) }}}
	return proxy
}

type buffer = [32 << 10]byte

type bufferPool struct{ pool sync.Pool }

func (p *bufferPool) Get() []byte  { return p.pool.Get().(*buffer)[:] }
func (p *bufferPool) Put(b []byte) { p.pool.Put((*buffer)(b)) }
