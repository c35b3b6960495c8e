package replica

import (
	"io"
	"log"
	"net/http"
	"net/http/httputil"
	"net/url"
	"sync"
)

func defaultProxy(backend string) *httputil.ReverseProxy {
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: backend})
	proxy.ErrorLog = log.New(io.Discard, "", 0) // the load generator counts failures
	return proxy
}

func tunedProxy(backend string) *httputil.ReverseProxy {
	proxy := defaultProxy(backend)
	proxy.Transport = &http.Transport{MaxIdleConnsPerHost: 256}
	proxy.BufferPool = &bufferPool{sync.Pool{New: func() any { return new(buffer) }}}
	return proxy
}

type buffer = [32 << 10]byte

type bufferPool struct{ pool sync.Pool }

func (p *bufferPool) Get() []byte  { return p.pool.Get().(*buffer)[:] }
func (p *bufferPool) Put(b []byte) { p.pool.Put((*buffer)(b)) }
