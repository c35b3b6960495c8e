package differential_test

import (
	"bufio"
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"strconv"
	"sync"
	"time"
)

const (
	leaveAfter = 600 * time.Millisecond
	tireAfter  = 14 * time.Second // Every pause has ended by then.
)

func sleep(ctx context.Context, d time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	<-ctx.Done()
}

// request sends the draw's request, and notes what the client sees.
func (w *world) request(addr string) {
	ctx, leave := context.WithTimeout(w.t.Context(), 2*time.Minute)
	defer leave()
	defer w.left.Store(true)
	if w.has("client=leaves") {
		time.AfterFunc(leaveAfter, leave)
	} else if w.has("client=tires") {
		time.AfterFunc(tireAfter, leave)
	}
	responded, respond := context.WithCancel(ctx)
	defer respond()
	invited, invite := context.WithCancel(responded)
	defer invite()
	hint := func(status int, h textproto.MIMEHeader) error {
		if status == http.StatusContinue {
			w.note("continue", status)
			w.continued.Store(true)
			invite()
		} else {
			w.note("hints", status, h)
		}
		return nil
	}
	traced := httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{Got1xxResponse: hint})
	r := must(http.NewRequestWithContext(traced, cmp.Or(w.get("method"), "POST"), "http://"+addr+"/api/a%20b?c=d", nil))
	r.Host, r.Header = "svc.example", http.Header{"Accept-Encoding": {"gzip"}, "Origin": {"http://svc.example"}}
	if w.has("client=range") {
		r.Header.Set("Range", "bytes=50-")
	}
	w.attachBody(r, invited, responded)

	roundTrip, reuse := w.connect(ctx, addr, hint)
	response, err := roundTrip(r)
	respond()
	if err == nil {
		w.note("responded", time.Since(w.began))
	}
	var body []byte
	if err == nil {
		defer response.Body.Close()
		body, err = w.download(response)
	}
	if err != nil {
		w.note("status", "broken")
		return
	}
	w.note("status", response.StatusCode)
	w.note("body", digest(body))
	w.note("end", time.Since(w.began))
	w.note("trailer", response.Trailer)
	if response.Header["Content-Encoding"] == nil {
		w.note("length", response.ContentLength)
	}
	for _, name := range []string{"Date", "Connection", "Content-Length"} {
		delete(response.Header, name)
	}
	w.note("header", response.Header)
	if !response.Close && !w.has("client=leaves") {
		reuse()
	}
}

// connect returns a function that sends one request, and one that checks that the connection serves another.
func (w *world) connect(ctx context.Context, addr string, hint func(int, textproto.MIMEHeader) error) (roundTrip func(*http.Request) (*http.Response, error), reuse func()) {
	conn := must(w.host.Dial(ctx, addr))
	context.AfterFunc(ctx, func() { conn.Close() })
	secured := conn
	if w.has("tls=client") {
		protocol := "http/1.1"
		if w.has("proto=2") {
			protocol = "h2"
		}
		secured = tls.Client(newQueuedConn(ctx, conn), &tls.Config{RootCAs: w.keys.roots, ServerName: keyName, NextProtos: []string{protocol}})
	}
	if w.has("proto=2") {
		transport := &http.Transport{Protocols: new(http.Protocols), DialContext: func(context.Context, string, string) (net.Conn, error) {
			return struct{ net.Conn }{secured}, nil
		}}
		transport.Protocols.SetUnencryptedHTTP2(true)
		return transport.RoundTrip, func() {}
	}
	// Over HTTP/1, a Transport would choose at random between an early response and its failed write.
	in, sent := bufio.NewReader(secured), make(chan error, 1)
	roundTrip = func(r *http.Request) (*http.Response, error) {
		go func() { sent <- r.Write(unbuffered{Writer: secured}) }()
		for {
			response, err := http.ReadResponse(in, r)
			if err != nil || response.StatusCode >= http.StatusOK {
				return response, err
			}
			hint(response.StatusCode, textproto.MIMEHeader(response.Header))
		}
	}
	return roundTrip, func() {
		if <-sent != nil {
			return
		}
		io.WriteString(secured, "GET /next HTTP/1.1\r\nHost: a\r\n\r\n")
		if next, err := http.ReadResponse(in, nil); err == nil && next.StatusCode != http.StatusNoContent {
			w.note("next", next.StatusCode)
		}
	}
}

func (w *world) download(response *http.Response) ([]byte, error) {
	if w.has("client=slow") {
		time.Sleep(300 * time.Millisecond)
	}
	in := bufio.NewReader(response.Body)
	if magic, err := in.Peek(1); err != nil && err != io.EOF {
		return nil, err
	} else if string(magic) == "\x1f" && response.Header["Content-Encoding"] != nil {
		z, err := gzip.NewReader(in)
		if err != nil {
			return nil, err
		}
		in = bufio.NewReader(z)
	}
	return io.ReadAll(reader(func(p []byte) (int, error) {
		n, err := in.Read(p)
		w.received.Add(int64(n))
		return n, err
	}))
}

func (w *world) attachBody(r *http.Request, invited, responded context.Context) {
	size, _ := strconv.Atoi(w.get("body"))
	if size == 0 {
		return
	}
	data := content[:size]
	switch w.get("encoding") {
	case "gzip":
		data = packedContent(size)
	case "gzfile":
		data = pack(packedContent(size))
	}
	if w.get("encoding") != "" {
		r.Header.Set("Content-Encoding", "gzip")
	}
	out, in := io.Pipe()
	context.AfterFunc(r.Context(), func() { in.CloseWithError(context.Canceled) })
	r.Body, r.ContentLength = out, int64(len(data))
	if w.get("frame") != "" {
		r.ContentLength = -1
	}
	if w.has("frame=trailer") {
		r.Trailer = http.Header{"Digest": {"abc"}}
	}
	if w.get("expect") != "" {
		r.Header.Set("Expect", map[string]string{"100": "100-continue", "mixed": "100-Continue, other"}[w.get("expect")])
	}
	go func() {
		defer in.Close()
		if w.get("expect") != "" {
			sleep(invited, 330*time.Millisecond) // Like curl, the client then sends its body anyway.
		}
		if w.has("client=obeys") && !w.continued.Load() {
			<-r.Context().Done() // Like Go's client, it sends no body after a response that has not asked for it.
		}
		for i := range 8 {
			piece := data[len(data)*i/8 : len(data)*(i+1)/8]
			switch send := w.get("send"); {
			case send == "trickle":
				piece = w.pauseUpload(r.Context(), 470*time.Millisecond, in, piece)
			case send == "stall" && i == 4:
				piece = w.pauseUpload(r.Context(), 10700*time.Millisecond, in, piece)
			case send == "duplex" && i == 4:
				piece = w.pauseUpload(responded, 13700*time.Millisecond, in, piece)
			case send == "half" && i == 4:
				<-r.Context().Done()
			}
			if r.Context().Err() != nil { // A pause that the disconnect has ended must not release its bytes.
				in.CloseWithError(context.Canceled)
				return
			}
			in.Write(piece)
		}
	}()
}

// pauseUpload waits for d, or until ctx is cancelled. Meanwhile it sends the single bytes that a monitor asks
// for. It returns the rest of the piece.
func (w *world) pauseUpload(ctx context.Context, d time.Duration, to io.Writer, piece []byte) []byte {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	for len(piece) > 1 {
		select {
		case <-w.nextByte:
			to.Write(piece[:1])
			piece = piece[1:]
		case <-ctx.Done():
			return piece
		}
	}
	<-ctx.Done()
	return piece
}

// packedBySize has the results of packedContent.
var packedBySize sync.Map

// packedContent returns the first size bytes of the content, compressed. The draws share a few sizes.
func packedContent(size int) []byte {
	packed, ok := packedBySize.Load(size)
	if !ok {
		packed = pack(content[:size])
		packedBySize.Store(size, packed)
	}
	return packed.([]byte)
}

func pack(data []byte) []byte {
	var packed bytes.Buffer
	z := must(gzip.NewWriterLevel(&packed, gzip.HuffmanOnly))
	z.Write(data)
	z.Close()
	return packed.Bytes()
}

// An unbuffered is an io.ByteWriter, to which Request.Write adds no buffer.
type unbuffered struct {
	io.Writer
	io.ByteWriter
}

// A queuedConn never blocks a Write. A read of TLS may need the mutex of a Write to send an alert, and virtual
// time stops while a goroutine waits for a mutex.
type queuedConn struct {
	net.Conn
	queue chan []byte
}

func newQueuedConn(ctx context.Context, conn net.Conn) queuedConn {
	c := queuedConn{conn, make(chan []byte, 4096)}
	go func() {
		for {
			select {
			case record := <-c.queue:
				conn.Write(record)
			case <-ctx.Done():
				return
			}
		}
	}()
	return c
}

func (c queuedConn) Write(p []byte) (int, error) {
	select {
	case c.queue <- bytes.Clone(p):
		return len(p), nil
	default:
		return 0, io.ErrShortWrite // No request has that many records.
	}
}
